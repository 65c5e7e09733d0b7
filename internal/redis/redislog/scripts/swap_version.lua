-- Compares and swaps the version of the groups' positions.
--
-- KEYS: live stream, version
-- ARGV: the expected version and the new one
-- Reply: 1 if the version was replaced
if read_version() ~= ARGV[1] then return 0 end
write_version(ARGV[2])
return 1
