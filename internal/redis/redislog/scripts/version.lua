-- Helpers for the version of the groups' positions, which is stored in a hash at KEYS[2]. This file
-- is prepended to the scripts that use it.
local function read_version() return redis.call('HGET', KEYS[2], 'id') or '0-0' end

local function write_version(id)
  ignore_memory_limit()
  redis.call('HSET', KEYS[2], 'id', id)
end
