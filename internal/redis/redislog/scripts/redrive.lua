-- Changes one item of a group's redrive queue, which holds the dead letters that an operator has
-- asked to retry. An item is the record's ID followed by the dead letter's ID. 'add' queues the
-- item, 'count' records a delivery attempt, and 'remove' deletes it.
--
-- Reply: 0 if 'add' finds the queue full, or if 'count' finds that the item is gone or that the lease has
-- another owner. Otherwise 1.

-- include lib/leases.lua: parse_lease

local redrive_queue = KEYS[1]  -- the sorted set of the items in the group's redrive queue
local redrive_bodies = KEYS[2] -- the hash of those items' bodies and attempts, and of their total size
local redrive_groups = KEYS[3] -- the set of groups whose redrive queue has items
local redrive_lease = KEYS[4]  -- the lease of the member that handles the redrive queue

local redrive_element = ARGV[1] -- the group's element in redrive_groups
local item = ARGV[2]            -- the item to change
local operation = ARGV[3]       -- 'add', 'count' or 'remove'
-- ARGV[4...]: for 'add', the item's body and the queue's limit in bytes. For 'count', the owner of the
-- lease.

local size = redis.call('HSTRLEN', redrive_bodies, item)

if operation == 'add' then
  local body, max_bytes = ARGV[4], tonumber(ARGV[5])
  if size > 0 then return 1 end
  if tonumber(redis.call('HGET', redrive_bodies, 'bytes') or 0) >= max_bytes then return 0 end
  redis.call('HSET', redrive_bodies, item, body)
  redis.call('HINCRBY', redrive_bodies, 'bytes', #body)
  redis.call('ZADD', redrive_queue, 0, item)
  redis.call('SADD', redrive_groups, redrive_element)
elseif operation == 'count' then
  local owner = ARGV[4]
  local holder = parse_lease(redis.call('GET', redrive_lease))
  if size == 0 or holder ~= owner then return 0 end
  redis.call('HDEL', redrive_bodies, '') -- after one write, Redis lets a script continue at maxmemory
  redis.call('HINCRBY', redrive_bodies, item .. ':attempts', 1)
else
  redis.call('ZREM', redrive_queue, item)
  redis.call('HDEL', redrive_bodies, item, item .. ':attempts')
  redis.call('HINCRBY', redrive_bodies, 'bytes', 0 - size)
  if redis.call('ZCARD', redrive_queue) == 0 then
    redis.call('DEL', redrive_bodies, redrive_lease)
    redis.call('SREM', redrive_groups, redrive_element)
  end
end
return 1
