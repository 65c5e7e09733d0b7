-- Counts an erasure, so that records which were read from the archive before it are rejected.
--
-- KEYS: live stream, count of erasures
redis.pcall('XTRIM', KEYS[1], 'MINID', '0-1') -- a first write exempts the script from maxmemory
return redis.call('INCR', KEYS[2])
