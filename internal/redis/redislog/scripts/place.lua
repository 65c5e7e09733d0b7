-- Creates a group at a position, or moves a group there. A move discards the group's pending entries. There
-- are three modes:
--   - 'create' leaves an existing group where it is.
--   - 'move' always moves the group.
--   - 'back' moves the group only backwards, and only if no pending entry would be lost.
--
-- Reply: 1 if the group was created or moved, or if 'back' had nothing to do.

-- include lib/catch_up.lua: LAGGING_POSITION, is_catch_up_stream, mark_read
-- include lib/check_epoch.lua: check_epoch
-- include lib/epoch.lua: RECOVERING
-- include lib/groups.lua: position_of, recreate_group
-- include lib/ids.lua: earlier, later, less
-- include lib/memory.lua: ignore_memory_limit
-- include lib/streams.lua: has_above, last_id, newest_through

local live = KEYS[1]        -- the live stream
local catch_up = KEYS[2]    -- the group's catch-up stream
local trim_mark = KEYS[3]   -- the stream whose only entry is the trim mark
local group_start = KEYS[4] -- the group's start position, if it was created at '$'
local missed = KEYS[5]      -- the range of records that the group has missed
local epoch_key = KEYS[6]   -- the epoch hash

local group = ARGV[1]       -- the group's name
local target = ARGV[2]      -- the new position, or '$' for the end of the stream
local mode = ARGV[3]        -- 'create', 'move' or 'back'
local delivered = ARGV[4]   -- for 'create', an entry that the group had received, or '0-0'
local requirement = ARGV[5] -- the epoch or phase that check_epoch requires

local state = check_epoch(live, epoch_key, requirement)
if not state then return {err = RECOVERING} end
ignore_memory_limit(live)

local position, create = target, mode == 'create'
if create and position_of(live, group) then
  -- The group may have been created by another client, and then needs a catch-up stream.
  redis.pcall('XGROUP', 'CREATE', catch_up, group, 0, 'MKSTREAM')
  return 0
end
if mode == 'back' then
  local at = position_of(live, group)
  local is_lagging = at == LAGGING_POSITION
  -- Up to the newest ID of its catch-up stream, a group that is not lagging has read everything.
  if at then at = is_lagging and position_of(catch_up, group) or later(at, last_id(catch_up)) end
  if not at then return 0 end
  local above = less(position, at)
  local kept = #redis.pcall('XPENDING', live, group, '-', position, 1) + #redis.pcall('XPENDING', catch_up, group, '-', position, 1)
  if above and kept > 0 then return 0 end
  redis.call('DEL', group_start)
  if not above then return 1 end
  if not is_lagging and not less(position, last_id(catch_up)) and not has_above(trim_mark, position) then
    -- Keep the catch-up stream, which records how far the group has read the archived records.
    recreate_group(live, group, position)
    return 1
  end
end

if mode ~= 'back' then redis.call('DEL', missed) end
local top = later(last_id(live), newest_through(trim_mark, '+'))
if position == '$' then
  position = top
  redis.call('SET', group_start, position)
else
  redis.call('DEL', group_start)
end
if mode == 'move' and not is_catch_up_stream(catch_up, group) and not has_above(trim_mark, position) then
  -- Only other programs use this group. It must get no catch-up stream, because they would never
  -- read it.
  recreate_group(live, group, earlier(position, top))
  return 1
end
local catch_up_at = create and position_of(catch_up, group)
if catch_up_at and not less(position, catch_up_at) then
  -- Only the live stream was deleted, so the entries in the catch-up stream remain valid.
  if has_above(catch_up, catch_up_at) then
    recreate_group(live, group, LAGGING_POSITION)
    return 1
  end
else
  redis.call('DEL', catch_up)
  recreate_group(catch_up, group, 0)
end
mark_read(catch_up, group, position)
if has_above(trim_mark, position) then
  position = LAGGING_POSITION
elseif create and target ~= '$' and (less(top, position) or newest_through(live, delivered) ~= delivered) then
  -- The stream was recreated, so all of its entries are new, except those that recovery has hidden.
  position = state.is_archived and newest_through(trim_mark, '+') or '0-0'
else
  position = earlier(position, top)
end
recreate_group(live, group, position)
return 1
