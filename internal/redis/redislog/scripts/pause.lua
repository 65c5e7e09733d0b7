-- Pauses a group.
--
-- Reply: unused.

local paused = KEYS[1] -- the set of paused groups

local group = ARGV[1] -- the group's name

redis.call('SREM', paused, group) -- after one write, Redis lets a script continue at maxmemory
return redis.call('SADD', paused, group)
