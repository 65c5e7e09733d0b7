-- Reads a State (see epoch.go). It changes nothing.
--
-- KEYS: live stream, watermark, trim mark
local trimmed = redis.call('XRANGE', KEYS[3], '-', '+', 'COUNT', 1)[1]
local rest = stored[3] and redis.call('HMGET', epoch_key, 'rolled_back', 'commit', 'window') or {}
return {
  keys_missing or '0-0', phase, epoch, phase ~= 'missing' and 1 or redis.call('EXISTS', KEYS[1]),
  redis.call('GET', KEYS[2]) or '', trimmed and trimmed[1] or '0-0', rest[1] or '0-0',
  stored[4] or '', rest[2] or '0', rest[3] or '0',
}
