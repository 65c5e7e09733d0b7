-- Returns a lagging group that has read its whole catch-up stream to the live stream.
--
-- Reply: 1 on success, or 0 if the group is not ready, or another process has changed it.

-- include lib/catch_up.lua: LAGGING_POSITION, remove_finished
-- include lib/groups.lua: position_of, recreate_group
-- include lib/ids.lua: later
-- include lib/memory.lua: ignore_memory_limit
-- include lib/streams.lua: has_above, last_id

local live = KEYS[1]      -- the live stream
local catch_up = KEYS[2]  -- the group's catch-up stream
local trim_mark = KEYS[3] -- the stream whose only entry is the trim mark

local group = ARGV[1]   -- the group's name
local newest = ARGV[2]  -- the last ID of the catch-up stream that the caller expects
local through = ARGV[3] -- the entry ID up to which the archive has no further records

ignore_memory_limit(live)

local read = position_of(catch_up, group)
if not read or position_of(live, group) ~= LAGGING_POSITION or last_id(catch_up) ~= newest then return 0 end
remove_finished(catch_up, group)
if has_above(catch_up, read) or has_above(trim_mark, through) then return 0 end
recreate_group(live, group, later(through, newest))
return 1
