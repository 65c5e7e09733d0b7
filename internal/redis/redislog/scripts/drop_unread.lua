-- Removes the unread entries from a catch-up stream, so that it is refilled from the group's
-- position. A stream's last ID cannot decrease, so the stream is rebuilt with only its pending
-- entries.
--
-- Reply: 1 if the stream was rebuilt, or 0.

-- include lib/catch_up.lua: mark_read, move_pending
-- include lib/groups.lua: pending_of, position_of, recreate_group
-- include lib/memory.lua: ignore_memory_limit

local live = KEYS[1]      -- the live stream
local catch_up = KEYS[2]  -- the group's catch-up stream
local temporary = KEYS[3] -- a Redis key that is otherwise unused

local group = ARGV[1]   -- the group's name
local through = ARGV[2] -- nothing changes unless an unread entry is at or below this entry ID

ignore_memory_limit(live)

local pending = pending_of(catch_up, group)
if not pending then return 0 end
local read = position_of(catch_up, group)
if #redis.call('XRANGE', catch_up, '(' .. read, through, 'COUNT', 1) == 0 then return 0 end

redis.call('RENAME', catch_up, temporary)
recreate_group(catch_up, group, 0)
if pending[1] > 0 then move_pending(temporary, catch_up, group, '+', pending[1]) end
mark_read(catch_up, group, read)
redis.call('DEL', temporary)
return 1
