-- Recreates consumer groups at their archived positions after Redis has lost data. Each group's
-- unfinished records become pending entries of its catch-up stream.
--
-- KEYS: live stream, version, watermark, set of paused groups, trim mark, rewind mark, count of
-- erasures, set of the groups that have retried dead letters, set of delays
-- ARGV: the version's ID and epoch before, and afterwards; a watermark that must have been published
-- ('' for none), and its entry ID; the count of erasures before the records were read; the prefixes
-- of the names of catch-up streams, of where a group began, of redrive queues and of their bodies; the
-- suffix of a group with retried dead letters; the number of groups to delete, and their names.
-- Then, for each group: name, position, 1 if it is paused, its delay in ms, the number of its unfinished records,
-- and for each of them: entry ID, member, deliveries, the number of its words, and these words.
-- The position '' postpones a group: it keeps only an empty catch-up stream, which marks it as lost.
-- Reply: 0 if another process was faster, or Redis has lost writes again
local live, paused, trimmed, delays = KEYS[1], KEYS[4], KEYS[5], KEYS[9]
local taken = 0
local function take()
  taken = taken + 1
  return ARGV[taken]
end
local old_id, old_epoch, new_id, new_epoch = take(), take(), take(), take()
local watermark, watermark_entry, erasures = take(), take(), take()
local catchup_prefix, began_prefix, redrive_prefix, bodies_prefix, redrive_suffix = take(), take(), take(), take(), take()

-- text_less compares two record IDs byte by byte. The operator < would follow the server's locale.
local function text_less(a, b)
  for i = 1, #b do
    if a:byte(i) ~= b:byte(i) then return (a:byte(i) or 0) < b:byte(i) end
  end
  return false
end

local id, epoch = read_version()
if id ~= old_id or epoch ~= old_epoch then return 0 end
if text_less(redis.call('GET', KEYS[3]) or '', watermark) then return 0 end
if (redis.call('GET', KEYS[7]) or '') ~= erasures then return 0 end

for _ = 1, tonumber(take()) do
  local group = take()
  if is_catchup_stream(catchup_prefix .. group, group) then
    redis.pcall('XGROUP', 'DESTROY', live, group)
    redis.call('DEL', catchup_prefix .. group, began_prefix .. group, redrive_prefix .. group, bodies_prefix .. group)
    redis.call('SREM', KEYS[8], group .. redrive_suffix)
    redis.call('SREM', paused, group)
    store_delay(delays, group, nil)
  end
end

-- Only an old copy of Redis has a pause or a delay that is older than the archive's.
local old_copy = old_id ~= '0-0' and old_id ~= new_id

mark_lost(live, trimmed, KEYS[6], watermark_entry)
local newest = last_id(live)
local top = later(newest, newest_through(trimmed, '+'))
while taken < #ARGV do
  local group, position, is_paused, delay = take(), take(), take() == '1', take()
  local catchup = catchup_prefix .. group
  redis.call('DEL', catchup, began_prefix .. group)
  recreate_group(catchup, group, 0)
  for _ = 1, tonumber(take()) do
    local entry, member, deliveries, words = take(), take(), take(), tonumber(take())
    redis.call('XADD', catchup, entry, unpack(ARGV, taken + 1, taken + words))
    taken = taken + words
    -- The member may no longer exist, so the long idle time lets any member claim the entry
    -- immediately.
    redis.call('XCLAIM', catchup, group, member, 0, entry, 'IDLE', 1000000000000, 'RETRYCOUNT', deliveries, 'FORCE', 'JUSTID')
  end
  if position == '' then
    redis.pcall('XGROUP', 'DESTROY', live, group)
  else
    position = earlier(position, top)
    mark_read(catchup, group, position)
    recreate_group(live, group, has_above(trimmed, position) and LAGGING_POSITION or earlier(position, newest))
  end
  if is_paused then
    redis.call('SADD', paused, group)
  elseif old_copy then
    redis.call('SREM', paused, group)
  end
  if old_copy or not stored_delay(delays, group) then store_delay(delays, group, delay ~= '0' and delay or nil) end
end
write_version(new_id, new_epoch)
return 1
