-- Increments the erasure counter. Scripts that copy archived records into Redis check the counter,
-- and reject records that were read before the erasure.
--
-- KEYS: live stream, count of erasures
redis.pcall('XTRIM', KEYS[1], 'MINID', '0-1') -- after one write, Redis lets a script continue at maxmemory
return redis.call('INCR', KEYS[2])
