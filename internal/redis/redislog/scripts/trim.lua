-- Trims the live stream. A group with a late stream loses nothing: its pending entries move
-- there, and records that it has not read are added from the archive.
--
-- KEYS: live stream, trimmed mark, watermark, checkpoint, rewound mark
-- ARGV: newest id to remove, oldest id to keep, prefix of the names of late streams, the
-- archive's watermark ('' for none), 1 to wait for the groups of other programs, prefix for note_missed;
-- optionally, entry ids: then only those entries are deleted, and the others stay for other programs
-- Reply: 1 if it must be called again; the number of entries removed; the newest removed id,
-- or ''; then, for each group without a late stream that had not finished everything up to
-- that id: its name, the id up to which it had, and how many pending entries it has lost.
-- If another watermark is published: -1, 0 and that watermark.
local live, trimmed, through, keep, prefix = KEYS[1], KEYS[2], ARGV[1], ARGV[2], ARGV[3]
local only = ARGV[7] and {unpack(ARGV, 7)}
local published = redis.call('GET', KEYS[3]) or ''
if published ~= ARGV[4] then return {-1, 0, published} end
local newest = newest_through(live, through)
if newest == '0-0' then return {0, 0, ''} end
-- If another program has trimmed since the checkpoint, this trim would hide the hole. With an
-- archive it waits for the next checkpoint. Without one it marks the end of the hole for the loss detector.
local checkpoint = redis.call('GET', KEYS[4]) or '{"oldest":""}'
local oldest = checkpoint:match('"oldest":"(%d+%-%d+)"')
if oldest and was_removed(live, trimmed, oldest) then
  if published ~= '' then return {0, 0, ''} end
  local first = redis.call('XRANGE', live, '-', '+', 'COUNT', 1)[1][1]
  redis.call('SET', KEYS[5], before(first))
end

local reply, groups, moves = {1, 0, newest}, groups_of(live), MOVES
local mark = newest_through(trimmed, '+')
for _, g in ipairs(groups) do
  g.late = prefix .. g.name
  g.has_late = is_late_stream(g.late, g.name)
  if ARGV[5] == '1' and not g.has_late then
    -- The caller has checked this, but another program may have created or moved the group since.
    local first = redis.call('XRANGE', live, '-', '+', 'COUNT', 1)[1][1]
    local pending = g.pending > 0 and redis.call('XPENDING', live, g.name, first, newest, 1) or {}
    if less(g.position, newest) or #pending > 0 then return {0, 0, ''} end
  end
  if g.has_late and g.position ~= LATE_POSITION then
    local read = last_id(g.late)
    if published ~= '' and not less(mark, read) then
      g.position = later(g.position, read) -- the position is 0 after Redis came back empty
    elseif less(g.position, read) then
      -- The live stream was deleted and began again at lower ids. So does the late one, as
      -- soon as nothing is pending there.
      if redis.call('XPENDING', g.late, g.name)[1] > 0 then return {0, 0, ''} end
      redis.call('DEL', g.late)
      recreate_group(g.late, g.name, 0)
    end
    remove_finished(g.late, g.name)
    if g.pending > 0 then moves = moves - move_pending(live, g.late, g.name, through, moves) end
    if moves <= 0 then return reply end
  end
end

-- A group without a late stream skips what it has not finished. Its pending entries are
-- acknowledged: without their bodies, a member would ask for them without end.
local ACKS = 1000
for _, g in ipairs(groups) do
  local may_lose = not g.has_late and ARGV[5] ~= '1' and not only
  local pending = may_lose and g.pending > 0 and redis.call('XPENDING', live, g.name, '-', newest, ACKS) or {}
  local finished = pending[1] and earlier(before(pending[1][1]), g.position) or g.position
  if may_lose and less(finished, newest) then
    for _, p in ipairs(pending) do redis.call('XACK', live, g.name, p[1]) end
    if less(g.position, newest) then redis.call('XGROUP', 'SETID', live, g.name, newest) end
    note_missed(ARGV[6], g.name, finished, newest)
    for _, word in ipairs({g.name, finished, tostring(#pending)}) do reply[#reply + 1] = word end
    if #pending == ACKS then return reply end
  end
end

for _, g in ipairs(groups) do
  if g.has_late and g.position ~= LATE_POSITION and less(g.position, newest) then
    mark_read(g.late, g.name, g.position)
    redis.call('XGROUP', 'SETID', live, g.name, LATE_POSITION)
  end
end

redis.pcall('XADD', trimmed, 'MAXLEN', 1, newest, 't', '') -- rejected if it is there already
if only then
  for _, g in ipairs(groups) do redis.call('XACK', live, g.name, unpack(only)) end
  reply[2] = redis.call('XDEL', live, unpack(only))
else
  reply[2] = redis.call('XTRIM', live, 'MINID', '~', keep, 'LIMIT', 10000)
  if reply[2] > 5000 then return reply end
  reply[2] = reply[2] + trim_below(live, keep)
end
oldest = (redis.call('XRANGE', live, '-', '+', 'COUNT', 1)[1] or {''})[1]
local renewed = '"oldest":"' .. oldest .. '"'
local added = oldest == '' and to_map(redis.call('XINFO', 'STREAM', live))['entries-added']
if added then renewed = string.format('%s,"next_entry":%.0f', renewed, added + 1) end
checkpoint = checkpoint:gsub(',"next_entry":%d+', '')
redis.call('SET', KEYS[4], (checkpoint:gsub('"oldest":"[^"]*"', renewed, 1)))
reply[1] = 0
return reply
