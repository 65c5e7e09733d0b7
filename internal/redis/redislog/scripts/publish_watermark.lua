-- Publishes the archive's watermark, starts the idempotency windows of the newly archived records, and
-- makes the stream ready.
--
-- Reply: unused.

-- include lib/check_epoch.lua: check_epoch
-- include lib/cover.lua: removed_through
-- include lib/epoch.lua: RECOVERING
-- include lib/ids.lua: less
-- include lib/memory.lua: ignore_memory_limit
-- include lib/removed.lua: removed_key, uncounted
-- include lib/windows.lua: start_windows
-- include lib/xinfo.lua: to_map

local live = KEYS[1]      -- the live stream
local watermark = KEYS[2] -- the published watermark
local committed = KEYS[3] -- the stream whose only entry is the published watermark
local undo = KEYS[4]      -- the undo stream
local epoch_key = KEYS[5] -- the epoch hash

local expected_watermark = ARGV[1]     -- the published watermark that the caller expects, or '' for none
local new_watermark = ARGV[2]          -- the archive's watermark, or '' for none
local previous_id = ARGV[3]            -- the entry ID of expected_watermark
local id = ARGV[4]                     -- the entry ID of new_watermark
-- ARGV[5...]: fields and values to store in the epoch hash if the stream is not ready yet
local requirement = table.remove(ARGV) -- the last argument: the epoch or phase that check_epoch requires

local state = check_epoch(live, epoch_key, requirement)
if not state then return {err = RECOVERING} end
ignore_memory_limit(live)
local removed = removed_key(epoch_key)

local published = redis.call('GET', watermark) or ''
if published ~= expected_watermark then return {err = RECOVERING} end
if new_watermark ~= published then
  -- Once the watermark has advanced, nothing else shows that a removal came before the archiving.
  local info = to_map(redis.call('XINFO', 'STREAM', live))
  if uncounted(removed, info) > 0 and less(previous_id, removed_through(info)) then
    local after = redis.call('HGET', removed, 'lost_after') or previous_id
    redis.call('HSET', removed, 'lost_after', after)
  end
  for _, entry in ipairs(redis.call('XRANGE', undo, '(' .. previous_id, id)) do start_windows(entry[2]) end
  redis.call('SET', watermark, new_watermark)
  redis.pcall('XADD', committed, 'MAXLEN', 1, id, 'w', '') -- rejected if it is there already
  local oldest_kept = redis.call('XRANGE', undo, '(' .. id, '+', 'COUNT', 1)[1]
  if not oldest_kept then
    redis.call('UNLINK', undo)
  else
    redis.call('XTRIM', undo, 'MINID', oldest_kept[1]) -- must name an entry (see trim_below in lib/streams.lua)
  end
end
if state.phase ~= 'ready' then redis.call('HSET', epoch_key, 'phase', 'ready', unpack(ARGV, 5)) end
return 1
