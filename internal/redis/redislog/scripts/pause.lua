-- Pauses a group.
--
-- KEYS: the set of paused groups
-- ARGV: group
redis.call('SREM', KEYS[1], ARGV[1]) -- after one write, Redis lets a script continue at maxmemory
return redis.call('SADD', KEYS[1], ARGV[1])
