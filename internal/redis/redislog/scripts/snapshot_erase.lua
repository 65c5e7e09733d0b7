-- Deletes entity snapshots and increments the erasure counter, so that snapshot_set.lua rejects
-- snapshots that were computed before the erasure.
--
-- Reply: the new count of erasures.

local newer = KEYS[1]    -- the hash of newer snapshots
local older = KEYS[2]    -- the hash of older snapshots
local erasures = KEYS[3] -- the erasure counter
-- ARGV[1...]: the entities' fields

for i = 1, #ARGV do -- first, so that the script may write at the memory limit
  redis.call('HDEL', newer, ARGV[i])
  redis.call('HDEL', older, ARGV[i])
end
return redis.call('INCR', erasures)
