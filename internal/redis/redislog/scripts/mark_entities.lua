-- Sets the entity mark. A recovery needs this script, which must therefore work at the memory limit.
--
-- Reply: unused.

local mark = KEYS[1] -- the entity mark

redis.call('DEL', mark) -- after one write, Redis lets a script continue at maxmemory
redis.call('SET', mark, '1')
return 1
