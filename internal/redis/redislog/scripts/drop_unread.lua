-- Removes the unread entries from a catch-up stream, so that it is refilled from the group's
-- position. A stream's last ID cannot decrease, so the stream is rebuilt with only its pending
-- entries.
--
-- KEYS: live stream, catch-up stream, a temporary key
-- ARGV: group, an ID
-- Reply: 1, or 0 if nothing was changed because no unread entry is at or below that ID
local catchup, old, group = KEYS[2], KEYS[3], ARGV[1]
local pending = pending_of(catchup, group)
if not pending then return 0 end
local read = position_of(catchup, group)
if #redis.call('XRANGE', catchup, '(' .. read, ARGV[2], 'COUNT', 1) == 0 then return 0 end

redis.call('RENAME', catchup, old)
recreate_group(catchup, group, 0)
if pending[1] > 0 then move_pending(old, catchup, group, '+', pending[1]) end
mark_read(catchup, group, read)
redis.call('DEL', old)
return 1
