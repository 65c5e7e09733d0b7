-- Publishes the archive's watermark, starts the idempotency windows of the newly archived records, and
-- makes the stream ready.
--
-- KEYS: live stream, watermark, committed, undo
-- ARGV: the expected watermark and the new one ('' for none), the entry IDs of both, and any
-- fields and values to store in the epoch hash
local undo, previous_id, id = KEYS[4], ARGV[3], ARGV[4]
local published = redis.call('GET', KEYS[2]) or ''
if published ~= ARGV[1] then return NOT_READY end
if ARGV[2] ~= published then
  -- Once the watermark has advanced, nothing else shows that a removal came before the archiving.
  local info = to_map(redis.call('XINFO', 'STREAM', KEYS[1]))
  if uncounted(info) > 0 and less(previous_id, removed_through(info)) then
    local after = redis.call('HGET', removed_key(), 'lost_after') or previous_id
    redis.call('HSET', removed_key(), 'lost_after', after)
  end
  for _, entry in ipairs(redis.call('XRANGE', undo, '(' .. previous_id, id)) do start_windows(entry[2]) end
  redis.call('SET', KEYS[2], ARGV[2])
  redis.pcall('XADD', KEYS[3], 'MAXLEN', 1, id, 'w', '') -- rejected if it is there already
  local oldest_kept = redis.call('XRANGE', undo, '(' .. id, '+', 'COUNT', 1)[1]
  if not oldest_kept then
    redis.call('UNLINK', undo)
  else
    redis.call('XTRIM', undo, 'MINID', oldest_kept[1]) -- must name an entry (see trim_below in shared.lua)
  end
end
if phase ~= 'ready' then redis.call('HSET', epoch_key, 'phase', 'ready', unpack(ARGV, 5)) end
return 1
