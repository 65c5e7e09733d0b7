-- Reads a State (see epoch.go). It changes nothing.
--
-- KEYS: live stream, watermark, trim mark
-- ARGV: 'deleted' to read State.Deleted too, which requires removed.lua
local trimmed = redis.call('XRANGE', KEYS[3], '-', '+', 'COUNT', 1)[1]
local rest = stored[3] and redis.call('HMGET', epoch_key, 'rolled_back', 'commit', 'window') or {}
local deleted = '0-0'
if ARGV[1] == 'deleted' and phase == 'ready' then
  local info, described = {}, redis.call('XINFO', 'STREAM', KEYS[1])
  for i = 1, #described, 2 do info[described[i]] = described[i + 1] end
  if info['max-deleted-entry-id'] ~= deleted and uncounted(info) > 0 then deleted = info['max-deleted-entry-id'] end
end
return {
  keys_missing or '0-0', phase, epoch, phase ~= 'missing' and 1 or redis.call('EXISTS', KEYS[1]),
  redis.call('GET', KEYS[2]) or '', trimmed and trimmed[1] or '0-0', rest[1] or '0-0', deleted,
  stored[4] or '', rest[2] or '0', rest[3] or '0',
}
