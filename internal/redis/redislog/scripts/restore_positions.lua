-- Recreates consumer groups at their archived positions after Redis has lost data. Each group's
-- unfinished records become pending entries of its catch-up stream.
--
-- Reply: 1, or 0 if the version or the erasure counter has changed.

-- include lib/catch_up.lua: LAGGING_POSITION, is_catch_up_stream, mark_read
-- include lib/check_epoch.lua: check_epoch
-- include lib/delays.lua: store_delay, stored_delay
-- include lib/epoch.lua: RECOVERING
-- include lib/groups.lua: recreate_group
-- include lib/ids.lua: earlier, later
-- include lib/memory.lua: ignore_memory_limit
-- include lib/streams.lua: has_above, last_id, newest_through
-- include lib/version.lua: read_version, write_version

local live = KEYS[1]           -- the live stream
local version = KEYS[2]        -- the hash with the version of the groups' positions
local paused = KEYS[3]         -- the set of paused groups
local trim_mark = KEYS[4]      -- the stream whose only entry is the trim mark
local erasures = KEYS[5]       -- the erasure counter
local redrive_groups = KEYS[6] -- the set of groups whose redrive queue has items
local delays = KEYS[7]         -- the set of group delays
local epoch_key = KEYS[8]      -- the epoch hash

local expected_version = ARGV[1]       -- the version that the caller has read
local new_version = ARGV[2]            -- the version to store
local expected_erasures = ARGV[3]      -- the erasure counter before the records were read, or ''
local catch_up_prefix = ARGV[4]        -- the prefix of the Redis keys of catch-up streams
local start_prefix = ARGV[5]           -- the prefix of the Redis keys of start positions
local redrive_prefix = ARGV[6]         -- the prefix of the Redis keys of redrive queues
local bodies_prefix = ARGV[7]          -- the prefix of the Redis keys of their bodies
local redrive_suffix = ARGV[8]         -- what follows a group's name in redrive_groups
-- ARGV[9...]: the number of groups to delete, and their names. Then, for each group to restore:
--   - its name, its position, 1 if it is paused, its delay in ms, and the number of its unfinished records
--   - for each such record: entry ID, member, deliveries, the number of words in its body, and those words
-- The position '' postpones a group: it keeps only an empty catch-up stream, which marks it as lost.
local requirement = table.remove(ARGV) -- the last argument: the epoch or phase that check_epoch requires

if not check_epoch(live, epoch_key, requirement) then return {err = RECOVERING} end
ignore_memory_limit(live)

if read_version(version) ~= expected_version then return 0 end
if (redis.call('GET', erasures) or '') ~= expected_erasures then return 0 end

-- take returns the next argument after the named ones.
local taken = 8
local function take()
  taken = taken + 1
  return ARGV[taken]
end

for _ = 1, tonumber(take()) do
  local group = take()
  if is_catch_up_stream(catch_up_prefix .. group, group) then
    redis.pcall('XGROUP', 'DESTROY', live, group)
    redis.call('DEL', catch_up_prefix .. group, start_prefix .. group, redrive_prefix .. group, bodies_prefix .. group)
    redis.call('SREM', redrive_groups, group .. redrive_suffix)
    redis.call('SREM', paused, group)
    store_delay(delays, group, nil)
  end
end

-- Only an old copy of Redis has a pause or a delay that is older than the archive's.
local old_copy = expected_version ~= '0-0' and expected_version ~= new_version

local newest = last_id(live)
local top = later(newest, newest_through(trim_mark, '+'))
while taken < #ARGV do
  local group, position, is_paused, delay = take(), take(), take() == '1', take()
  local catch_up = catch_up_prefix .. group
  redis.call('DEL', catch_up, start_prefix .. group)
  recreate_group(catch_up, group, 0)
  for _ = 1, tonumber(take()) do
    local entry, member, deliveries, words = take(), take(), take(), tonumber(take())
    redis.call('XADD', catch_up, entry, unpack(ARGV, taken + 1, taken + words))
    taken = taken + words
    -- The member may no longer exist, so the long idle time lets any member claim the entry
    -- immediately.
    redis.call('XCLAIM', catch_up, group, member, 0, entry, 'IDLE', 1000000000000, 'RETRYCOUNT', deliveries, 'FORCE', 'JUSTID')
  end
  if position == '' then
    redis.pcall('XGROUP', 'DESTROY', live, group)
  else
    position = earlier(position, top)
    mark_read(catch_up, group, position)
    recreate_group(live, group, has_above(trim_mark, position) and LAGGING_POSITION or earlier(position, newest))
  end
  if is_paused then
    redis.call('SADD', paused, group)
  elseif old_copy then
    redis.call('SREM', paused, group)
  end
  if old_copy or not stored_delay(delays, group) then store_delay(delays, group, delay ~= '0' and delay or nil) end
end
write_version(version, new_version)
return 1
