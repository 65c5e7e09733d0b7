-- Removes from a catch-up stream the entries that its group has acknowledged.
--
-- KEYS: live stream, catch-up stream
-- ARGV: group
remove_finished(KEYS[2], ARGV[1])
return 1
