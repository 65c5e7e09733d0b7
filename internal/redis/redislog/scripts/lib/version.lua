-- Stores the version of the groups' positions (see positions.go).

local function read_version(version) return redis.call('HGET', version, 'id') or '0-0' end

local function write_version(version, id) redis.call('HSET', version, 'id', id) end
