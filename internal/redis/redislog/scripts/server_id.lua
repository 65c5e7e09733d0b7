-- server_id returns the replication ID, which changes with each start and each failover. It returns
-- the fallback if the server hides that ID. This file is put in front of each script that uses it.
local function server_id(fallback)
  local info = redis.pcall('INFO', 'replication')
  return type(info) == 'string' and info:match('master_replid:(%w+)') or fallback
end
