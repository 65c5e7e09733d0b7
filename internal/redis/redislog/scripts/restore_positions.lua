-- Recreates consumer groups at their archived positions after Redis has lost data. Each group's
-- unfinished records become pending entries of its catch-up stream.
--
-- KEYS: live stream, version, set of paused groups, trim mark, count of erasures, set of the groups
-- that have retried dead letters, set of delays
-- ARGV: the version before and afterwards; the count of erasures before the records were read; the prefixes
-- of the names of catch-up streams, of where a group began, of redrive queues and of their bodies; the
-- suffix of a group with retried dead letters; the number of groups to delete, and their names.
-- Then, for each group: name, position, 1 if it is paused, its delay in ms, the number of its unfinished records,
-- and for each of them: entry ID, member, deliveries, the number of its words, and these words.
-- The position '' postpones a group: it keeps only an empty catch-up stream, which marks it as lost.
-- Reply: 0 if the version or the count of erasures has changed
local live, paused, trimmed, delays = KEYS[1], KEYS[3], KEYS[4], KEYS[7]
local taken = 0
local function take()
  taken = taken + 1
  return ARGV[taken]
end
local old_id, new_id, erasures = take(), take(), take()
local catchup_prefix, began_prefix, redrive_prefix, bodies_prefix, redrive_suffix = take(), take(), take(), take(), take()

if read_version() ~= old_id then return 0 end
if (redis.call('GET', KEYS[5]) or '') ~= erasures then return 0 end

for _ = 1, tonumber(take()) do
  local group = take()
  if is_catchup_stream(catchup_prefix .. group, group) then
    redis.pcall('XGROUP', 'DESTROY', live, group)
    redis.call('DEL', catchup_prefix .. group, began_prefix .. group, redrive_prefix .. group, bodies_prefix .. group)
    redis.call('SREM', KEYS[6], group .. redrive_suffix)
    redis.call('SREM', paused, group)
    store_delay(delays, group, nil)
  end
end

-- Only an old copy of Redis has a pause or a delay that is older than the archive's.
local old_copy = old_id ~= '0-0' and old_id ~= new_id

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
write_version(new_id)
return 1
