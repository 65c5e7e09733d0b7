-- Checks whether Redis has restarted, failed over or lost the stream's Redis key (see epoch.go).

local MARKER_GROUP = 'evtlog:epoch'

-- RECOVERING is the error that the Go code returns as evtlog.ErrRecovering.
local RECOVERING = 'RECOVERING the stream has not been compared with its archive yet'

-- replication_id changes with each start and failover. It is '' if the server hides it.
local function replication_id()
  local info = redis.pcall('INFO', 'replication')
  local at = type(info) == 'string' and info:find('master_replid:', 1, true)
  return at and info:match('^%w+', at + 14) or ''
end

-- is_same_server reports whether the replication ID is still the one that was stored with the epoch. If the
-- server hides that ID, any stored value counts as a match. The Go client then deletes the stored value after
-- each lost connection, which ends the epoch (see endEpochAfterRestart).
local function is_same_server(stored_id)
  local id = replication_id()
  return stored_id == id or stored_id and id == ''
end

local function has_marker(live)
  local failure = redis.pcall('XPENDING', live, MARKER_GROUP).err
  if failure and failure:sub(1, 7) ~= 'NOGROUP' then redis.call('XPENDING', live, MARKER_GROUP) end -- raises the error
  return not failure
end

-- read_epoch returns the fields Epoch, Phase, Settings.Archive, KeysMissing and Tombstones of a State. KeysMissing
-- is false if it is not set. The epoch is '' unless it was begun on this server, for this Redis key.
local function read_epoch(live, epoch_key)
  local stored = redis.call('HMGET', epoch_key, 'epoch', 'server', 'phase', 'archive', 'keys_missing', 'tombstones')
  local epoch, phase = stored[1], stored[3]
  if not epoch or not has_marker(live) then
    epoch, phase = '', 'missing'
  elseif not is_same_server(stored[2]) then
    epoch = ''
    if phase == 'ready' then phase = 'checking' end
  end
  return epoch, phase, stored[4] or '', stored[5], stored[6] or '0-0'
end
