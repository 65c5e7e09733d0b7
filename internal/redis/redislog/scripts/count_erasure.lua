-- Counts an erasure, so that records which were read from the archive before it are rejected.
--
-- KEYS: live stream, count of erasures
redis.pcall('XTRIM', KEYS[1], 'MINID', '0-1') -- lets the script write at the memory limit
return redis.call('INCR', KEYS[2])
