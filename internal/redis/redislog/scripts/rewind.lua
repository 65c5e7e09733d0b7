-- Moves consumer groups back if the archive's watermark is ahead of the watermark in Redis. Redis
-- may have lost the records in between, so the groups must receive them from the archive.
--
-- KEYS: live stream, trim mark, watermark, rewind mark, once:restored
-- ARGV: the watermark that Redis knows ('' for none) and its entry ID, the archive's
-- watermark and its entry ID, prefix of the names of catch-up streams, prefix for note_missed; then
-- pairs of a group and a position up to which it has missed nothing. After a foreign trim both
-- watermarks are the same, and the entry IDs are those of the trimmed range.
-- Reply: 1 if it must be called again, 2 if a group went back after a foreign trim, 3 if
-- another watermark is published, or 0; then the groups without a catch-up stream, if the records are missing: they skip them
local live, trimmed, prefix = KEYS[1], KEYS[2], ARGV[5]
local known, archived = ARGV[2], ARGV[4]
if (redis.call('GET', KEYS[3]) or '') ~= ARGV[1] then return {3} end

local positions = to_map({unpack(ARGV, 7)})
local reply, moves, behind = {0}, MAX_MOVES, {}
local missing = newest_through(live, archived) ~= archived
for _, g in ipairs(groups_of(live)) do
  local catchup, sure = prefix .. g.name, later(known, positions[g.name] or known)
  if not is_catchup_stream(catchup, g.name) then
    if missing and less(sure, archived) then
      reply[#reply + 1] = g.name
      note_missed(ARGV[6], g.name, sure, archived)
    end
  elseif g.position ~= LAGGING_POSITION then
    local unfinished = trimmed_pending(live, catchup, g.name)
    if unfinished and not less(sure, unfinished) then sure = before(unfinished) end
    -- Up to the newest ID of its catch-up stream the group has read everything.
    local back = later(earlier(sure, g.position), last_id(catchup))
    if less(back, archived) then
      moves = moves - move_pending(live, catchup, g.name, back, moves)
      if moves <= 0 then return {1} end
      behind[g.name] = back
    end
  end
end
-- Only in the call that raises the trim mark: otherwise a group could return too early.
for group, back in pairs(behind) do
  if ARGV[1] == ARGV[3] then reply[1] = 2 end
  mark_read(prefix .. group, group, back)
  recreate_group(live, group, LAGGING_POSITION)
end

redis.pcall('XADD', trimmed, 'MAXLEN', 1, archived, 't', '') -- rejected if it is there already
redis.call('SET', KEYS[3], ARGV[3])
if ARGV[1] ~= ARGV[3] then redis.call('HSET', KEYS[5], 'skipped', archived) end -- see once.lua
redis.call('SET', KEYS[4], later(redis.call('GET', KEYS[4]) or archived, archived))
-- From now on the server rejects IDs that the archive has passed.
if not less(last_id(live), archived) then return reply end
if redis.call('XLEN', live) == 0 then
  redis.call('XADD', live, 'MAXLEN', 0, archived, 'x', '')
else
  redis.pcall('XSETID', live, archived)
end
return reply
