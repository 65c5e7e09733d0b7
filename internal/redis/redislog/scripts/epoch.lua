-- Checks whether Redis has restarted, failed over or lost the stream's Redis key (see epoch.go). This
-- file is prepended to the scripts that use the check. KEYS[1] is the live stream. The last key is the
-- epoch hash, and is removed from KEYS.
local MARKER = 'evtlog:epoch'
local epoch_key = table.remove(KEYS)
local stored = redis.call('HMGET', epoch_key, 'epoch', 'server', 'phase', 'archive', 'keys_missing')
local keys_missing = stored[5]

-- replication_id changes with each start and failover. It is '' if the server hides it.
local function replication_id()
  local info = redis.pcall('INFO', 'replication')
  local at = type(info) == 'string' and info:find('master_replid:', 1, true)
  return at and info:match('^%w+', at + 14) or ''
end

-- is_same_server reports whether the epoch began under the current replication ID. If the server hides
-- that ID, any stored value counts as a match. The Go client then deletes the stored value after each
-- lost connection, which ends the epoch (see endEpochAfterRestart).
local function is_same_server()
  local id = replication_id()
  return stored[2] == id or stored[2] and id == ''
end

local function has_marker()
  local failure = redis.pcall('XPENDING', KEYS[1], MARKER).err
  if failure and failure:sub(1, 7) ~= 'NOGROUP' then redis.call('XPENDING', KEYS[1], MARKER) end -- raises the error
  return not failure
end

-- epoch is '' unless it was begun on this server, for this stream key.
local epoch, phase = stored[1], stored[3]
if not epoch or not has_marker() then
  epoch, phase = '', 'missing'
elseif not is_same_server() then
  epoch = ''
  if phase == 'ready' then phase = 'checking' end
end

local NOT_READY = {err = 'RECOVERING the stream has not been compared with its archive yet'}

-- Redis stops enforcing maxmemory for a script after its first write, so make a write that changes nothing.
local function ignore_memory_limit() redis.call('HDEL', epoch_key, '') end
