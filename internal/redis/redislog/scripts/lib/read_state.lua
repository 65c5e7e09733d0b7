-- Reads a State (see epoch.go).

-- include lib/epoch.lua: read_epoch
-- include lib/removed.lua: removed_key, uncounted
-- include lib/xinfo.lua: to_map

-- read_state returns the list that stateOf decodes: Tombstones, Purged, KeysMissing, Phase, Epoch, Exists,
-- Published, Trimmed, RolledBack, Deleted, and the three Settings.
-- Deleted is '0-0' unless with_deleted is true.
local function read_state(live, watermark, trim_mark, epoch_key, with_deleted)
  local epoch, phase, archive, keys_missing, tombstones = read_epoch(live, epoch_key)
  local trimmed = redis.call('XRANGE', trim_mark, '-', '+', 'COUNT', 1)[1]
  local rest = redis.call('HMGET', epoch_key, 'rolled_back', 'commit', 'window')
  local deleted = '0-0'
  if with_deleted and phase == 'ready' then
    local info = to_map(redis.call('XINFO', 'STREAM', live))
    local newest = info['max-deleted-entry-id']
    if newest ~= deleted and uncounted(removed_key(epoch_key), info) > 0 then deleted = newest end
  end
  return {
    tombstones, tombstones ~= '0-0' and redis.call('HGET', epoch_key, 'purged') or '0-0',
    keys_missing or '0-0', phase, epoch, phase ~= 'missing' and 1 or redis.call('EXISTS', live),
    redis.call('GET', watermark) or '', trimmed and trimmed[1] or '0-0', rest[1] or '0-0', deleted,
    archive, rest[2] or '0', rest[3] or '0',
  }
end
