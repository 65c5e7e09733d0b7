-- Deletes erased records that an older copy of Redis has brought back. The trim mark must already cover them.
--
-- Reply: unused.

-- include lib/check_epoch.lua: check_epoch
-- include lib/epoch.lua: RECOVERING
-- include lib/groups.lua: groups_of
-- include lib/memory.lua: ignore_memory_limit
-- include lib/removed.lua: count_removed, removed_key

local live = KEYS[1]      -- the live stream
local epoch_key = KEYS[2] -- the epoch hash

-- ARGV[1...]: the entry IDs
local requirement = table.remove(ARGV) -- the last argument: the epoch or phase that check_epoch requires

if not check_epoch(live, epoch_key, requirement) then return {err = RECOVERING} end
ignore_memory_limit(live)

for _, g in ipairs(groups_of(live)) do redis.call('XACK', live, g.name, unpack(ARGV)) end
count_removed(removed_key(epoch_key), 'own', redis.call('XDEL', live, unpack(ARGV)))
return 1
