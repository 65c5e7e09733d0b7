-- Claims idle pending entries like XAUTOCLAIM, but skips entries that another client has trimmed.
-- XAUTOCLAIM would drop those entries, whereas they must stay pending until the archiver has looked
-- for them in the archive.
--
-- KEYS: live stream, catch-up stream
-- ARGV: group, member, idle time in ms, cursor, count
-- Reply: that of XAUTOCLAIM
local live, group, from = KEYS[1], ARGV[1], ARGV[4]
if trimmed_pending(live, KEYS[2], group) then
  local oldest = redis.call('XRANGE', live, '-', '+', 'COUNT', 1)[1]
  if not oldest then return {'0-0', {}, {}} end
  from = later(from, oldest[1])
end
return redis.call('XAUTOCLAIM', live, group, ARGV[2], ARGV[3], from, 'COUNT', ARGV[5], 'JUSTID')
