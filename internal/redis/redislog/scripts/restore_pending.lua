-- Gives pending entries their bodies back. An entry cannot be changed, so the catch-up stream is
-- rebuilt as in drop_unread.lua.
--
-- KEYS: live stream, catch-up stream, a temporary key, count of erasures
-- ARGV: group, the count of erasures before the records were read; then, for each entry in ascending
-- order: its ID, the number of its words, and these words. An entry without words is acknowledged.
-- Reply: 0 if records may have been erased, or 1; and the acknowledged entries
local live, catchup, old, group = KEYS[1], KEYS[2], KEYS[3], ARGV[1]
if (redis.call('GET', KEYS[4]) or '') ~= ARGV[2] then return {0, {}} end
local in_live, in_catchup = pending_of(live, group), pending_of(catchup, group)
if not (in_live and in_catchup) then return {1, {}} end

local bodies, newest, lost, i = {}, nil, {}, 3
while i < #ARGV do
  local id, words = ARGV[i], tonumber(ARGV[i + 1])
  if words > 0 then
    bodies[id] = {unpack(ARGV, i + 2, i + 1 + words)}
    newest = id
  else
    local acknowledged = redis.call('XACK', live, group, id) + redis.call('XACK', catchup, group, id)
    if acknowledged > 0 then lost[#lost + 1] = id end
  end
  i = i + 2 + words
end
if not newest then return {1, lost} end

local read = position_of(catchup, group)
redis.call('RENAME', catchup, old)
recreate_group(catchup, group, 0)
if in_catchup[1] > 0 then move_pending(old, catchup, group, '+', in_catchup[1], bodies) end
if in_live[1] > 0 then move_pending(live, catchup, group, newest, in_live[1], bodies) end
mark_read(catchup, group, read)
redis.call('DEL', old)
return {1, lost}
