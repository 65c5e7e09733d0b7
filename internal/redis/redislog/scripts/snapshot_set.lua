-- Stores the snapshot of an entity, unless its records may have been erased or deleted since they were read.
--
-- KEYS: live stream, erasures, snapshot
-- ARGV: the count of erasures before the records were read ('' for none), the snapshot, its life in ms
-- Reply: 1 if it was stored
if redis.call('EXISTS', KEYS[1]) == 0 then return 0 end
if (redis.call('GET', KEYS[2]) or '') ~= ARGV[1] then return 0 end
redis.call('SET', KEYS[3], ARGV[2], 'PX', ARGV[3])
return 1
