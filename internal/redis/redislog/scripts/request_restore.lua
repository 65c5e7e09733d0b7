-- Changes the number of requests to restore pending records.
--
-- Reply: unused.

-- include lib/check_epoch.lua: check_epoch
-- include lib/epoch.lua: RECOVERING
-- include lib/memory.lua: ignore_memory_limit
-- include lib/removed.lua: removed_key

local live = KEYS[1]      -- the live stream
local epoch_key = KEYS[2] -- the epoch hash

local change = ARGV[1]      -- the number to add, which may be negative
local requirement = ARGV[2] -- the epoch or phase that check_epoch requires

if not check_epoch(live, epoch_key, requirement) then return {err = RECOVERING} end
local removed = removed_key(epoch_key)

ignore_memory_limit(live)
local left = redis.call('HINCRBY', removed, 'restore', change)
if left <= 0 then redis.call('HDEL', removed, 'restore') end
return 1
