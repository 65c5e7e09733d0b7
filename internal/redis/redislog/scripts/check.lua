-- Reports how far a group has read. If the group's position is beyond the end of the stream, so
-- that it would miss new records, the script also moves the group back.
--
-- KEYS: as in place.lua
-- ARGV: group, an ID up to which the group is known to have read
-- Reply: an empty list if the group does not exist. Otherwise: the epoch; the ID up to which the
-- group has read; its oldest pending entry or ''; its start position if it was created at '$', or '';
-- 'late' if it is lagging, or ''; and its previous position if it was moved.
local live, catchup, trimmed = KEYS[1], KEYS[2], KEYS[3]
local group, position, top = ARGV[1], position_of(KEYS[1], ARGV[1]), last_id(KEYS[1])
if not position then return {} end

local moved
if position ~= LAGGING_POSITION and less(top, position) then
  local back = later(ARGV[2], last_id(catchup))
  if less(top, back) then back = '0-0' end
  moved, position = position, has_above(trimmed, back) and LAGGING_POSITION or back
  redis.call('XGROUP', 'SETID', live, group, position)
end
-- The catch-up stream is checked last, because its pending entries are the oldest.
local oldest = ''
for _, key in ipairs({live, catchup}) do
  local pending = position_of(key, group) and redis.call('XPENDING', key, group)
  if pending and pending[1] > 0 then oldest = pending[2] end
end
local state = position == LAGGING_POSITION and 'late' or ''
if state == 'late' then
  position = position_of(catchup, group)
else
  position = later(position, last_id(catchup)) -- the group has read all of it
end
return {epoch, position, oldest, redis.call('GET', KEYS[4]) or '', state, moved}
