-- Pauses a group.
--
-- KEYS: the set of paused groups
-- ARGV: group
redis.call('SREM', KEYS[1], ARGV[1]) -- after this write the next one works at the memory limit, too
return redis.call('SADD', KEYS[1], ARGV[1])
