-- Pauses a group.
--
-- KEYS: the set of paused groups
-- ARGV: group
redis.call('SREM', KEYS[1], ARGV[1]) -- a first write exempts the script from maxmemory
return redis.call('SADD', KEYS[1], ARGV[1])
