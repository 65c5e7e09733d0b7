-- Changes the number of requests to restore pending records.
--
-- KEYS: live stream
-- ARGV: the number to add
ignore_memory_limit()
local left = redis.call('HINCRBY', removed_key(), 'restore', ARGV[1])
if left <= 0 then redis.call('HDEL', removed_key(), 'restore') end
return 1
