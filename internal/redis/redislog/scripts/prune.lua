-- Removes from a late stream the entries that its group has acknowledged.
--
-- KEYS: live stream, late stream
-- ARGV: group
remove_finished(KEYS[2], ARGV[1])
return 1
