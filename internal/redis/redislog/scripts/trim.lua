-- Trims the live stream. A group with a catch-up stream loses nothing, because its pending entries
-- move there and its unread records are later copied from the archive.
--
-- KEYS: live stream, trim mark, watermark
-- ARGV: newest ID to remove; oldest ID to keep; key prefix of catch-up streams; the archive's
-- watermark or ''; 1 to wait for other programs' groups; key prefix for note_missed; and optionally
-- entry IDs, in which case only those entries are deleted
-- Reply: 1 if the script must be called again, or 0; the number of removed entries; the newest
-- removed ID or ''; and, for each group that skipped records, its name, its previous position and
-- its number of lost pending entries. If another watermark is published, the reply is -1, 0 and
-- that watermark.
local live, trimmed, through, keep, prefix = KEYS[1], KEYS[2], ARGV[1], ARGV[2], ARGV[3]
local only = ARGV[7] and {unpack(ARGV, 7)}
local published = redis.call('GET', KEYS[3]) or ''
if published ~= ARGV[4] then return {-1, 0, published} end
local newest = newest_through(live, through)
if newest == '0-0' then return {0, 0, ''} end

local reply, groups, moves = {1, 0, newest}, groups_of(live), MAX_MOVES
local mark = newest_through(trimmed, '+')
for _, g in ipairs(groups) do
  g.catchup = prefix .. g.name
  g.has_catchup = is_catchup_stream(g.catchup, g.name)
  if ARGV[5] == '1' and not g.has_catchup then
    -- The caller has checked this, but another program may have created or moved the group since.
    local first = redis.call('XRANGE', live, '-', '+', 'COUNT', 1)[1][1]
    local pending = g.pending > 0 and redis.call('XPENDING', live, g.name, first, newest, 1) or {}
    if less(g.position, newest) or #pending > 0 then return {0, 0, ''} end
  end
  if g.has_catchup and g.position ~= LAGGING_POSITION then
    local read = last_id(g.catchup)
    if published ~= '' and not less(mark, read) then
      g.position = later(g.position, read) -- the position is 0 after Redis came back empty
    elseif less(g.position, read) then
      -- The live stream was recreated with lower IDs. Reset the catch-up stream too, once nothing
      -- is pending there.
      if redis.call('XPENDING', g.catchup, g.name)[1] > 0 then return {0, 0, ''} end
      redis.call('DEL', g.catchup)
      recreate_group(g.catchup, g.name, 0)
    end
    remove_finished(g.catchup, g.name)
    if g.pending > 0 then moves = moves - move_pending(live, g.catchup, g.name, through, moves) end
    if moves <= 0 then return reply end
  end
end

-- A group without a catch-up stream skips what it has not finished. Its pending entries are
-- acknowledged: without their bodies, a member would ask for them without end.
local MAX_ACKS = 1000
for _, g in ipairs(groups) do
  local may_lose = not g.has_catchup and ARGV[5] ~= '1' and not only
  local pending = may_lose and g.pending > 0 and redis.call('XPENDING', live, g.name, '-', newest, MAX_ACKS) or {}
  local finished = pending[1] and earlier(before(pending[1][1]), g.position) or g.position
  if may_lose and less(finished, newest) then
    for _, p in ipairs(pending) do redis.call('XACK', live, g.name, p[1]) end
    if less(g.position, newest) then redis.call('XGROUP', 'SETID', live, g.name, newest) end
    note_missed(ARGV[6], g.name, finished, newest)
    for _, word in ipairs({g.name, finished, tostring(#pending)}) do reply[#reply + 1] = word end
    if #pending == MAX_ACKS then return reply end
  end
end

for _, g in ipairs(groups) do
  if g.has_catchup and g.position ~= LAGGING_POSITION and less(g.position, newest) then
    start_lagging(live, g.catchup, g.name, g.position)
  end
end

redis.pcall('XADD', trimmed, 'MAXLEN', 1, newest, 't', '') -- rejected if it is there already
local again = false
if only then
  for _, g in ipairs(groups) do redis.call('XACK', live, g.name, unpack(only)) end
  reply[2] = redis.call('XDEL', live, unpack(only))
else
  reply[2] = redis.call('XTRIM', live, 'MINID', '~', keep, 'LIMIT', 10000)
  again = reply[2] > 5000
  if not again then reply[2] = reply[2] + trim_below(live, keep) end
end
count_removed('own', reply[2])
if published == '' then -- no archiver accepts the trims of other clients, which the new mark now covers
  count_removed('others', uncounted(to_map(redis.call('XINFO', 'STREAM', live))))
end
reply[1] = again and 1 or 0
return reply
