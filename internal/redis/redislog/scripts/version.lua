-- Helpers for the version of the groups' positions, which is a hash at KEYS[2]. This file is
-- prepended to the scripts that use it.

-- read_version returns the version's ID, or '0-0', and its epoch. The epoch is '' if another server has written it.
local function read_version()
  local version = redis.call('HMGET', KEYS[2], 'id', 'epoch', 'server')
  local same_server = version[3] and version[3] == server_id('')
  return version[1] or '0-0', same_server and version[2] or ''
end

local function write_version(id, epoch)
  redis.call('HDEL', KEYS[2], '') -- after one write, Redis lets a script continue at maxmemory
  redis.call('HSET', KEYS[2], 'id', id, 'epoch', epoch, 'server', server_id(''))
end

