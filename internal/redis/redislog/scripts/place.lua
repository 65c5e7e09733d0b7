-- Creates a group at a position, or moves a group there. A move discards the group's pending
-- entries.
--
-- KEYS: live stream, catch-up stream, trim mark, the group's start position, the group's missed range
-- ARGV: group, position ('$' for the end of the stream), and a mode:
--   - 'create' leaves an existing group where it is. It is followed by an entry that the group had
--     received, or '0-0'.
--   - 'move' always moves the group.
--   - 'back' moves the group only backwards, and only if no pending entry would be lost.
--
-- Reply: 1 if the group was created or moved, or if 'back' had nothing to do
local live, catchup, trimmed = KEYS[1], KEYS[2], KEYS[3]
local group, position, create = ARGV[1], ARGV[2], ARGV[3] == 'create'
if create and position_of(live, group) then
  -- The group may have been created by another client, and then needs a catch-up stream.
  redis.pcall('XGROUP', 'CREATE', catchup, group, 0, 'MKSTREAM')
  return 0
end
if ARGV[3] == 'back' then
  local at = position_of(live, group)
  local is_lagging = at == LAGGING_POSITION
  -- Up to the newest ID of its catch-up stream, a group that is not lagging has read everything.
  if at then at = is_lagging and position_of(catchup, group) or later(at, last_id(catchup)) end
  if not at then return 0 end
  local above = less(position, at)
  local kept = #redis.pcall('XPENDING', live, group, '-', position, 1) + #redis.pcall('XPENDING', catchup, group, '-', position, 1)
  if above and kept > 0 then return 0 end
  redis.call('DEL', KEYS[4])
  if not above then return 1 end
  if not is_lagging and not less(position, last_id(catchup)) and not has_above(trimmed, position) then
    -- Keep the catch-up stream, which records how far the group has read the archived records.
    recreate_group(live, group, position)
    return 1
  end
end

if ARGV[3] ~= 'back' then redis.call('DEL', KEYS[5]) end
local top = later(last_id(live), newest_through(trimmed, '+'))
if position == '$' then
  position = top
  redis.call('SET', KEYS[4], position)
else
  redis.call('DEL', KEYS[4])
end
if ARGV[3] == 'move' and not is_catchup_stream(catchup, group) and not has_above(trimmed, position) then
  -- Only other programs use this group. It must get no catch-up stream, because they would never
  -- read it.
  recreate_group(live, group, earlier(position, top))
  return 1
end
local catchup_at = create and position_of(catchup, group)
if catchup_at and not less(position, catchup_at) then
  -- Only the live stream was deleted, so the entries in the catch-up stream remain valid.
  if has_above(catchup, catchup_at) then
    recreate_group(live, group, LAGGING_POSITION)
    return 1
  end
else
  redis.call('DEL', catchup)
  recreate_group(catchup, group, 0)
end
mark_read(catchup, group, position)
if has_above(trimmed, position) then
  position = LAGGING_POSITION
elseif create and ARGV[2] ~= '$' and (less(top, position) or newest_through(live, ARGV[4]) ~= ARGV[4]) then
  -- The stream was recreated, so all of its entries are new, except those that recovery has hidden.
  position = has_epoch and newest_through(trimmed, '+') or '0-0'
else
  position = earlier(position, top)
end
recreate_group(live, group, position)
return 1
