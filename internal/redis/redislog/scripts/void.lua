-- Makes the atomic appends of a lost connection fail if they still arrive.
--
-- KEYS: live stream, void mark of that connection
redis.pcall('XTRIM', KEYS[1], 'MINID', '0-1') -- lets the script write at the memory limit
return redis.call('SET', KEYS[2], '1', 'EX', '3600')
