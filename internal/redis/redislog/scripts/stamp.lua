-- Functions that the scripts about stored positions share; they are put in front of each script.
-- KEYS[2] is always the hash of the stamp.

-- read_stamp returns the stamp's id, or '0-0', and its epoch. The epoch is '' if another server has written it.
local function read_stamp()
  local stamp = redis.call('HMGET', KEYS[2], 'id', 'epoch', 'server')
  local same_server = stamp[3] and stamp[3] == server_id('')
  return stamp[1] or '0-0', same_server and stamp[2] or ''
end

local function write_stamp(id, epoch)
  redis.call('HDEL', KEYS[2], '') -- after this write the next one works at the memory limit, too
  redis.call('HSET', KEYS[2], 'id', id, 'epoch', epoch, 'server', server_id(''))
end

