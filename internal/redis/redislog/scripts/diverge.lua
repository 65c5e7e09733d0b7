-- Records that Redis differs from the archive, and makes evtlog ignore the live stream up to the
-- archive's watermark.
--
-- Reply: the groups without a catch-up stream, if they may miss archived records.

-- include lib/catch_up.lua: is_catch_up_stream
-- include lib/check_epoch.lua: check_epoch
-- include lib/epoch.lua: RECOVERING
-- include lib/groups.lua: groups_of
-- include lib/ids.lua: less
-- include lib/memory.lua: ignore_memory_limit
-- include lib/missed.lua: note_missed
-- include lib/removed.lua: count_removed, removed_key, uncounted
-- include lib/streams.lua: last_id
-- include lib/xinfo.lua: to_map

local live = KEYS[1]      -- the live stream
local watermark = KEYS[2] -- the published watermark
local trim_mark = KEYS[3] -- the stream whose only entry is the trim mark
local epoch_key = KEYS[4] -- the epoch hash

local expected_watermark = ARGV[1]   -- the published watermark that the caller expects, or '' for none
local published = ARGV[2]            -- the entry ID of that watermark
local archived = ARGV[3]             -- the entry ID of the archive's watermark
local new_epoch = ARGV[4]            -- a random token
local catch_up_prefix = ARGV[5]      -- the prefix of the Redis keys of catch-up streams
local missed_prefix = ARGV[6]        -- the prefix of the Redis keys of missed ranges, or '' to store none
local keep_removals = ARGV[7] == '1' -- whether the removals of other Redis clients are still to be reported
local requirement = ARGV[8]          -- the epoch or phase that check_epoch requires

if not check_epoch(live, epoch_key, requirement) then return {err = RECOVERING} end
ignore_memory_limit(live)
local removed = removed_key(epoch_key)

if (redis.call('GET', watermark) or '') ~= expected_watermark then return {err = RECOVERING} end
redis.call('HSET', epoch_key, 'epoch', new_epoch, 'phase', 'diverged', 'rolled_back', archived)

-- The stream may be a new one, so the count of its removals starts again (see removals.go).
if not keep_removals then
  count_removed(removed, 'others', uncounted(removed, to_map(redis.call('XINFO', 'STREAM', live))))
  redis.call('HDEL', removed, 'lost_after', 'fill_to')
end

-- Compare first, because on an empty stream XSETID would even lower the last ID.
if less(last_id(live), archived) then redis.call('XSETID', live, archived) end
if less(last_id(trim_mark), archived) then redis.call('XADD', trim_mark, 'MAXLEN', 1, archived, 't', '') end

local skipped = {}
for _, g in ipairs(published ~= archived and groups_of(live) or {}) do
  if not is_catch_up_stream(catch_up_prefix .. g.name, g.name) then
    skipped[#skipped + 1] = g.name
    note_missed(missed_prefix, g.name, published, archived)
  end
end
return skipped
