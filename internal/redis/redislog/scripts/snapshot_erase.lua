-- Deletes entity snapshots and increments the erasure counter, so that snapshot_set.lua rejects
-- snapshots that were computed before the erasure.
--
-- KEYS: erasures, the snapshots
-- Reply: the count of erasures
for i = 2, #KEYS do redis.call('UNLINK', KEYS[i]) end -- first, so that the script may write at the memory limit
return redis.call('INCR', KEYS[1])
