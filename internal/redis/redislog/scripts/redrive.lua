-- Changes one item of a group's redrive queue, which holds the dead letters that an operator has
-- asked to retry. An item is the record's ID followed by the dead letter's ID. 'add' queues the
-- item, 'count' records a delivery attempt, and 'remove' deletes it.
--
-- KEYS: sorted set of the items; hash of their bodies, their attempts and the sum of their bytes;
-- set of the groups that have items; lease of the member that handles them
-- ARGV: "<group>:redrive", the item, and one of these operations:
--   'add', body, limit of bytes    Reply: 0 if the queue is full
--   'count', holder of the lease   Reply: 0 if the item is gone, or another member has the lease
--   'remove'
local queue, bodies, groups, lease = KEYS[1], KEYS[2], KEYS[3], KEYS[4]
local group, item, op = ARGV[1], ARGV[2], ARGV[3]
local size = redis.call('HSTRLEN', bodies, item)

if op == 'add' then
  if size > 0 then return 1 end
  if tonumber(redis.call('HGET', bodies, 'bytes') or 0) >= tonumber(ARGV[5]) then return 0 end
  redis.call('HSET', bodies, item, ARGV[4])
  redis.call('HINCRBY', bodies, 'bytes', #ARGV[4])
  redis.call('ZADD', queue, 0, item)
  redis.call('SADD', groups, group)
elseif op == 'count' then
  local holder = (redis.call('GET', lease) or ''):match('^(.*) %d+$') -- see lease.lua
  if size == 0 or holder ~= ARGV[4] then return 0 end
  redis.call('HDEL', bodies, '') -- after one write, Redis lets a script continue at maxmemory
  redis.call('HINCRBY', bodies, item .. ':attempts', 1)
else
  redis.call('ZREM', queue, item)
  redis.call('HDEL', bodies, item, item .. ':attempts')
  redis.call('HINCRBY', bodies, 'bytes', 0 - size)
  if redis.call('ZCARD', queue) == 0 then
    redis.call('DEL', bodies, lease)
    redis.call('SREM', groups, group)
  end
end
return 1
