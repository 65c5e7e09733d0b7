-- Compares and swaps the version of the groups' positions.
--
-- Reply: 1 if the version was replaced, or 0.

-- include lib/check_epoch.lua: check_epoch
-- include lib/epoch.lua: RECOVERING
-- include lib/memory.lua: ignore_memory_limit
-- include lib/version.lua: read_version, write_version

local live = KEYS[1]      -- the live stream
local version = KEYS[2]   -- the hash with the version of the groups' positions
local epoch_key = KEYS[3] -- the epoch hash

local expected_version = ARGV[1] -- the version that the caller has read
local new_version = ARGV[2]      -- the version to store
local requirement = ARGV[3]      -- the epoch or phase that check_epoch requires

if not check_epoch(live, epoch_key, requirement) then return {err = RECOVERING} end

if read_version(version) ~= expected_version then return 0 end
ignore_memory_limit(live)
write_version(version, new_version)
return 1
