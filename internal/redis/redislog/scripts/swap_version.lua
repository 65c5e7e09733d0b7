-- Compares and swaps the version of the groups' positions (see version.lua).
--
-- KEYS: live stream, version
-- ARGV: the expected snapshot ID and epoch, and then the new ones (see PositionsVersion)
-- Reply: 1 if it was replaced
local id, epoch = read_version()
if id ~= ARGV[1] or epoch ~= ARGV[2] then return 0 end
write_version(ARGV[3], ARGV[4])
return 1
