-- Deletes a group with everything that belongs to it.
--
-- KEYS: live stream, catch-up stream, where the group began, set of paused groups, those of redrive.lua,
-- what the group has missed, set of delays
-- ARGV: group, and as in redrive.lua
redis.pcall('XGROUP', 'DESTROY', KEYS[1], ARGV[1]) -- fails if the stream does not exist
redis.call('DEL', KEYS[2], KEYS[3], KEYS[5], KEYS[6], KEYS[8], KEYS[9])
redis.call('SREM', KEYS[7], ARGV[2])
store_delay(KEYS[10], ARGV[1], nil)
return redis.call('SREM', KEYS[4], ARGV[1])
