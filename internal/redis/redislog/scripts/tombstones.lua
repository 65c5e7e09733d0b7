-- Sets State.Tombstones and State.Purged (see epoch.go). Only a recovery can lower them, so that a stalled
-- erasure cannot undo a later one.
--
-- Reply: unused.

-- include lib/check_epoch.lua: check_epoch
-- include lib/epoch.lua: RECOVERING
-- include lib/ids.lua: later
-- include lib/memory.lua: ignore_memory_limit

local live = KEYS[1]      -- the live stream
local epoch_key = KEYS[2] -- the epoch hash

local version = ARGV[1]     -- the version of the tombstones, as an entry ID
local purged = ARGV[2]      -- the entry ID of the newest tombstone whose records have left Redis
local requirement = ARGV[3] -- the epoch or phase that check_epoch requires

local state = check_epoch(live, epoch_key, requirement)
if not state then return {err = RECOVERING} end
ignore_memory_limit(live)

if state.phase == 'ready' then
  version = later(version, state.tombstones)
  purged = later(purged, redis.call('HGET', epoch_key, 'purged') or '0-0')
end
return redis.call('HSET', epoch_key, 'tombstones', version, 'purged', purged)
