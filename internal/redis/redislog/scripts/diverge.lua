-- Records that Redis differs from the archive, and makes evtlog ignore the live stream up to the
-- archive's watermark.
--
-- KEYS: live stream, watermark, trim mark
-- ARGV: the expected watermark and its entry ID, the entry ID of the archive's watermark, a new
-- epoch, the key prefix of catch-up streams, the key prefix for note_missed, 1 to keep the counts
-- of removals
-- Reply: the groups without a catch-up stream, if they may miss archived records
local live, published, archived = KEYS[1], ARGV[2], ARGV[3]
if (redis.call('GET', KEYS[2]) or '') ~= ARGV[1] then return NOT_READY end
redis.call('HSET', epoch_key, 'epoch', ARGV[4], 'phase', 'diverged', 'rolled_back', archived)

-- The stream may be a new one, so the count of its removals starts again (see removals.go).
if ARGV[7] == '0' then
  count_removed('others', uncounted(to_map(redis.call('XINFO', 'STREAM', live))))
  redis.call('HDEL', removed_key(), 'lost_after', 'fill_to')
end

-- Compare first, because on an empty stream XSETID would even lower the last ID.
if less(last_id(live), archived) then redis.call('XSETID', live, archived) end
if less(last_id(KEYS[3]), archived) then redis.call('XADD', KEYS[3], 'MAXLEN', 1, archived, 't', '') end

local skipped = {}
for _, g in ipairs(published ~= archived and groups_of(live) or {}) do
  if not is_catchup_stream(ARGV[5] .. g.name, g.name) then
    skipped[#skipped + 1] = g.name
    note_missed(ARGV[6], g.name, published, archived)
  end
end
return skipped
