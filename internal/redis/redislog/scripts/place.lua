-- Creates a group at a position, or moves one there. Nothing is pending afterwards.
--
-- KEYS: live stream, late stream, trimmed mark, rewound mark, where the group began if
-- that was '$', and what it has missed
-- ARGV: group, position ('$' for the newest id), 'create' to leave a group that exists
-- where it is, 'move', or 'back' to move it only if it stands above the position and this
-- forgets no entry; to create: the published watermark, and an entry that the group was
-- given (with '$': the archive's watermark), or '0-0'
-- Reply: 1 if the group was created or moved; with 'back' also if it need not be moved
local live, late, trimmed = KEYS[1], KEYS[2], KEYS[3]
local group, position, create = ARGV[1], ARGV[2], ARGV[3] == 'create'
if create and position_of(live, group) then
  -- Its first member that reads both streams gives it a late one.
  redis.pcall('XGROUP', 'CREATE', late, group, 0, 'MKSTREAM')
  return 0
end
if ARGV[3] == 'back' then
  local at = position_of(live, group)
  local is_late = at == LATE_POSITION
  -- Up to the newest id of its late stream, a group that is not late has read everything.
  if at then at = is_late and position_of(late, group) or later(at, last_id(late)) end
  if not at then return 0 end
  local above = less(position, at)
  local kept = #redis.pcall('XPENDING', live, group, '-', position, 1) + #redis.pcall('XPENDING', late, group, '-', position, 1)
  if above and kept > 0 then return 0 end
  redis.call('DEL', KEYS[5])
  if not above then return 1 end
  if not is_late and not less(position, last_id(late)) and not has_above(trimmed, position) then
    -- The late stream says from where on the group may still lack archived records.
    recreate_group(live, group, position)
    return 1
  end
end

if ARGV[3] ~= 'back' then redis.call('DEL', KEYS[6]) end
if create then mark_lost(live, trimmed, KEYS[4], ARGV[4]) end
local top = later(last_id(live), newest_through(trimmed, '+'))
if position == '$' then
  position = later(top, ARGV[5] or top)
  redis.call('SET', KEYS[5], position)
else
  redis.call('DEL', KEYS[5])
end
if ARGV[3] == 'move' and not is_late_stream(late, group) and not has_above(trimmed, position) then
  -- Only other programs use the group. With a late stream, a trim could stop them.
  recreate_group(live, group, earlier(position, top))
  return 1
end
local late_at = create and position_of(late, group)
if late_at and not less(position, late_at) then
  -- Only the live stream was deleted: what is in the late one is still the group's.
  if has_above(late, late_at) then
    recreate_group(live, group, LATE_POSITION)
    return 1
  end
else
  redis.call('DEL', late)
  recreate_group(late, group, 0)
end
mark_read(late, group, position)
if has_above(trimmed, position) then
  position = LATE_POSITION
elseif create and ARGV[2] ~= '$' and (less(top, position) or newest_through(live, ARGV[5]) ~= ARGV[5]) then
  position = '0-0' -- The stream was deleted: what is there now is new to the group.
else
  position = earlier(position, top)
end
recreate_group(live, group, position)
return 1
