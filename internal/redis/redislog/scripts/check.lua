-- Says up to where a group has finished all records. It moves a group back whose position is
-- above the newest id of its stream: it would be given none of the next records.
--
-- KEYS: as in place.lua
-- ARGV: group, an id up to which it was given everything
-- Reply: nothing if there is no group. Otherwise an id up to which it has read everything, its
-- oldest pending entry or '', where it began if that was '$' or '', 'late' or '', and, if the
-- group was moved, its position before
local live, late, trimmed = KEYS[1], KEYS[2], KEYS[3]
local group, position, top = ARGV[1], position_of(KEYS[1], ARGV[1]), last_id(KEYS[1])
if not position then return {} end

local moved
if position ~= LATE_POSITION and less(top, position) then
  local back = later(ARGV[2], last_id(late))
  if less(top, back) then back = '0-0' end
  moved, position = position, has_above(trimmed, back) and LATE_POSITION or back
  redis.call('XGROUP', 'SETID', live, group, position)
end
-- What is pending in the late stream is older than what is pending in the live one.
local oldest = ''
for _, key in ipairs({live, late}) do
  local pending = position_of(key, group) and redis.call('XPENDING', key, group)
  if pending and pending[1] > 0 then oldest = pending[2] end
end
local state = position == LATE_POSITION and 'late' or ''
if state == 'late' then
  position = position_of(late, group)
else
  position = later(position, last_id(late)) -- the group has read all of it
end
return {position, oldest, redis.call('GET', KEYS[5]) or '', state, moved}
