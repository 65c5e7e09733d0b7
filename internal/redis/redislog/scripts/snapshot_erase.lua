-- Deletes entity snapshots and increments the erasure counter, so that snapshot_set.lua rejects
-- snapshots that were computed before the erasure.
--
-- Reply: the new count of erasures.

local erasures = KEYS[1] -- the erasure counter
-- KEYS[2...]: the snapshots

for i = 2, #KEYS do redis.call('UNLINK', KEYS[i]) end -- first, so that the script may write at the memory limit
return redis.call('INCR', erasures)
