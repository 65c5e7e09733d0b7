-- Acknowledges an entry, in whichever of a group's streams it is pending.
--
-- Reply: 0 if the entry was not pending.

-- include lib/check_epoch.lua: check_epoch
-- include lib/epoch.lua: RECOVERING

local live = KEYS[1]      -- the live stream
local catch_up = KEYS[2]  -- the group's catch-up stream
local epoch_key = KEYS[3] -- the epoch hash

local group = ARGV[1]       -- the group's name
local id = ARGV[2]          -- the entry ID
local requirement = ARGV[3] -- the epoch or phase that check_epoch requires

if not check_epoch(live, epoch_key, requirement) then return {err = RECOVERING} end

return redis.call('XACK', live, group, id) + redis.call('XACK', catch_up, group, id)
