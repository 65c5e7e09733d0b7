-- Reports how far a group has read. If the group's position is beyond the end of the stream, so
-- that it would miss new records, the script also moves the group back.
--
-- Reply: an empty list if the group does not exist. Otherwise: the epoch; the ID up to which the group has
-- read; its oldest pending entry or ''; its start position or ''; 'lagging' or ''; and its previous
-- position if it was moved.

-- include lib/catch_up.lua: LAGGING_POSITION
-- include lib/check_epoch.lua: check_epoch
-- include lib/epoch.lua: RECOVERING
-- include lib/groups.lua: position_of
-- include lib/ids.lua: later, less
-- include lib/memory.lua: ignore_memory_limit
-- include lib/streams.lua: has_above, last_id

local live = KEYS[1]        -- the live stream
local catch_up = KEYS[2]    -- the group's catch-up stream
local trim_mark = KEYS[3]   -- the stream whose only entry is the trim mark
local group_start = KEYS[4] -- the group's start position, if it was created at '$'
local epoch_key = KEYS[5]   -- the epoch hash

local group = ARGV[1]       -- the group's name
local known_read = ARGV[2]  -- an entry ID up to which the group is known to have read
local requirement = ARGV[3] -- the epoch or phase that check_epoch requires

local state = check_epoch(live, epoch_key, requirement)
if not state then return {err = RECOVERING} end
ignore_memory_limit(live)

local position, top = position_of(live, group), last_id(live)
if not position then return {} end

local moved
if position ~= LAGGING_POSITION and less(top, position) then
  local back = later(known_read, last_id(catch_up))
  if less(top, back) then back = '0-0' end
  moved, position = position, has_above(trim_mark, back) and LAGGING_POSITION or back
  redis.call('XGROUP', 'SETID', live, group, position)
end
-- The catch-up stream is checked last, because its pending entries are the oldest.
local oldest = ''
for _, key in ipairs({live, catch_up}) do
  local pending = position_of(key, group) and redis.call('XPENDING', key, group)
  if pending and pending[1] > 0 then oldest = pending[2] end
end
local is_lagging = position == LAGGING_POSITION
if is_lagging then
  position = position_of(catch_up, group)
else
  position = later(position, last_id(catch_up)) -- the group has read all of it
end
return {state.epoch, position, oldest, redis.call('GET', group_start) or '', is_lagging and 'lagging' or '', moved}
