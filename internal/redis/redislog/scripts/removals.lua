-- Accounts for the entries that other Redis clients have removed (see removals.go).
--
-- KEYS: live stream, trim mark, watermark, last IDs
-- ARGV: the expected watermark and its entry ID, the key prefix of catch-up streams
-- Reply: 1 if the script must be called again, or 0; the number of entries; and the two IDs that
-- bound them
local live, trimmed = KEYS[1], KEYS[2]
local info = to_map(redis.call('XINFO', 'STREAM', live))
local count = uncounted(info)
if count == 0 then return {0, 0, '0-0', '0-0'} end
if (redis.call('GET', KEYS[3]) or '') ~= ARGV[1] then return NOT_READY end
redis.call('UNLINK', KEYS[4])

local oldest = redis.call('XRANGE', live, '-', '+', 'COUNT', 1)[1]
local through = later(oldest and before(oldest[1]) or info['last-generated-id'], info['max-deleted-entry-id'])
local mark, new_mark, moves = last_id(trimmed), earlier(through, ARGV[2]), MAX_MOVES
if count > 0 and less(mark, new_mark) then
  local behind = {}
  for _, g in ipairs(groups_of(live)) do
    g.catchup = ARGV[3] .. g.name
    if less(g.position, new_mark) and is_catchup_stream(g.catchup, g.name) then
      moves = moves - move_pending(live, g.catchup, g.name, new_mark, moves)
      if moves <= 0 then return {1, 0, '0-0', '0-0'} end
      behind[#behind + 1] = g
    end
  end
  for _, g in ipairs(behind) do start_lagging(live, g.catchup, g.name, g.position) end
  redis.call('XADD', trimmed, 'MAXLEN', 1, new_mark, 't', '')
end
count_removed('others', count)
return {0, count, mark, through}
