-- Makes the atomic appends of a lost connection fail if they still arrive.
--
-- KEYS: live stream, fence of that connection
redis.pcall('XTRIM', KEYS[1], 'MINID', '0-1') -- a first write exempts the script from maxmemory
return redis.call('SET', KEYS[2], '1', 'EX', '3600')
