-- Deletes a group with everything that belongs to it.
--
-- KEYS: live stream, late stream, where the group began, set of paused groups
-- ARGV: group
redis.pcall('XGROUP', 'DESTROY', KEYS[1], ARGV[1]) -- fails if the stream does not exist
redis.call('DEL', KEYS[2], KEYS[3])
return redis.call('SREM', KEYS[4], ARGV[1])
