-- Trims the live stream. A group with a catch-up stream loses nothing, because its pending entries
-- move there and its unread records are later copied from the archive.
--
-- Reply: 1 if the script must be called again, or 0; the number of removed entries; the newest removed ID
-- or ''; and, for each group that skipped records, its name, its previous position and its number of lost
-- pending entries. If the published watermark is not as expected, the reply is -1, 0 and that watermark.

-- include lib/catch_up.lua: LAGGING_POSITION, MAX_MOVES, is_catch_up_stream, move_pending, remove_finished, start_lagging
-- include lib/check_epoch.lua: check_epoch
-- include lib/epoch.lua: RECOVERING
-- include lib/groups.lua: groups_of, recreate_group
-- include lib/ids.lua: before, earlier, later, less
-- include lib/memory.lua: ignore_memory_limit
-- include lib/missed.lua: note_missed
-- include lib/removed.lua: count_removed, removed_key, uncounted
-- include lib/streams.lua: last_id, newest_through, trim_below
-- include lib/xinfo.lua: to_map

local live = KEYS[1]      -- the live stream
local trim_mark = KEYS[2] -- the stream whose only entry is the trim mark
local watermark = KEYS[3] -- the published watermark
local epoch_key = KEYS[4] -- the epoch hash

local through = ARGV[1]                -- the newest entry ID to remove
local keep = ARGV[2]                   -- the oldest entry ID to keep
local catch_up_prefix = ARGV[3]        -- the prefix of the Redis keys of catch-up streams
local expected_watermark = ARGV[4]     -- the lowest published watermark that the caller expects, or '' for none
local wait_for_groups = ARGV[5] == '1' -- whether to keep what the groups of other programs have not finished
local missed_prefix = ARGV[6]          -- the prefix of the Redis keys of missed ranges, or '' to store none
-- ARGV[7...]: optional entry IDs, in which case only those entries are deleted
local requirement = table.remove(ARGV) -- the last argument: the epoch or phase that check_epoch requires

if not check_epoch(live, epoch_key, requirement) then return {err = RECOVERING} end
ignore_memory_limit(live)
local removed = removed_key(epoch_key)

-- has_reached reports whether a published watermark is at or above the expected one. It compares bytes,
-- because the operator < follows the locale of the server.
local function has_reached(actual, expected)
  if #actual ~= #expected then return false end
  for i = 1, #expected do
    if actual:byte(i) ~= expected:byte(i) then return actual:byte(i) > expected:byte(i) end
  end
  return true
end

local only = ARGV[7] and {unpack(ARGV, 7)}
local published = redis.call('GET', watermark) or ''
if not has_reached(published, expected_watermark) then return {-1, 0, published} end
local newest = newest_through(live, through)
if newest == '0-0' then return {0, 0, ''} end

local reply, groups, moves = {1, 0, newest}, groups_of(live), MAX_MOVES
local mark = newest_through(trim_mark, '+')
for _, g in ipairs(groups) do
  g.catch_up = catch_up_prefix .. g.name
  g.has_catch_up = is_catch_up_stream(g.catch_up, g.name)
  if wait_for_groups and not g.has_catch_up then
    -- The caller has checked this, but another program may have created or moved the group since.
    local first = redis.call('XRANGE', live, '-', '+', 'COUNT', 1)[1][1]
    local pending = g.pending > 0 and redis.call('XPENDING', live, g.name, first, newest, 1) or {}
    if less(g.position, newest) or #pending > 0 then return {0, 0, ''} end
  end
  if g.has_catch_up and g.position ~= LAGGING_POSITION then
    local read = last_id(g.catch_up)
    if published ~= '' and not less(mark, read) then
      g.position = later(g.position, read) -- the position is 0 after Redis came back empty
    elseif less(g.position, read) then
      -- The live stream was recreated with lower IDs. Reset the catch-up stream too, once nothing
      -- is pending there.
      if redis.call('XPENDING', g.catch_up, g.name)[1] > 0 then return {0, 0, ''} end
      redis.call('DEL', g.catch_up)
      recreate_group(g.catch_up, g.name, 0)
    end
    remove_finished(g.catch_up, g.name)
    if g.pending > 0 then moves = moves - move_pending(live, g.catch_up, g.name, through, moves) end
    if moves <= 0 then return reply end
  end
end

-- A group without a catch-up stream skips what it has not finished. Its pending entries are
-- acknowledged: without their bodies, a member would ask for them without end.
local MAX_ACKS = 1000
for _, g in ipairs(groups) do
  local may_lose = not g.has_catch_up and not wait_for_groups and not only
  local pending = may_lose and g.pending > 0 and redis.call('XPENDING', live, g.name, '-', newest, MAX_ACKS) or {}
  local finished = pending[1] and earlier(before(pending[1][1]), g.position) or g.position
  if may_lose and less(finished, newest) then
    for _, p in ipairs(pending) do redis.call('XACK', live, g.name, p[1]) end
    if less(g.position, newest) then redis.call('XGROUP', 'SETID', live, g.name, newest) end
    note_missed(missed_prefix, g.name, finished, newest)
    for _, word in ipairs({g.name, finished, tostring(#pending)}) do reply[#reply + 1] = word end
    if #pending == MAX_ACKS then return reply end
  end
end

for _, g in ipairs(groups) do
  if g.has_catch_up and g.position ~= LAGGING_POSITION and less(g.position, newest) then
    start_lagging(live, g.catch_up, g.name, g.position)
  end
end

redis.pcall('XADD', trim_mark, 'MAXLEN', 1, newest, 't', '') -- rejected if it is there already
local again = false
if only then
  for _, g in ipairs(groups) do redis.call('XACK', live, g.name, unpack(only)) end
  reply[2] = redis.call('XDEL', live, unpack(only))
else
  reply[2] = redis.call('XTRIM', live, 'MINID', '~', keep, 'LIMIT', 10000)
  again = reply[2] > 5000
  if not again then reply[2] = reply[2] + trim_below(live, keep) end
end
count_removed(removed, 'own', reply[2])
if published == '' then -- no archiver accepts the trims of other clients, which the new mark now covers
  count_removed(removed, 'others', uncounted(removed, to_map(redis.call('XINFO', 'STREAM', live))))
end
reply[1] = again and 1 or 0
return reply
