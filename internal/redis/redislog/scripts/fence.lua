-- Makes the atomic appends of a lost connection fail if they still arrive.
--
-- KEYS: live stream, fence of that connection
redis.pcall('XTRIM', KEYS[1], 'MINID', '0-1') -- after one write, Redis lets a script continue at maxmemory
return redis.call('SET', KEYS[2], '1', 'EX', '3600')
