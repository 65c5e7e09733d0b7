-- Removes the unread entries from a late stream, so that it is filled again from the group's position.
-- The ids of a stream cannot go back, so the pending entries move to a new one.
--
-- KEYS: live stream, late stream, a name for the late stream that no group uses
-- ARGV: group, an id
-- Reply: 0 if no unread entry is at or below that id; then nothing has changed
local late, old, group = KEYS[2], KEYS[3], ARGV[1]
local pending = pending_of(late, group)
if not pending then return 0 end
local read = position_of(late, group)
if #redis.call('XRANGE', late, '(' .. read, ARGV[2], 'COUNT', 1) == 0 then return 0 end

redis.call('RENAME', late, old)
recreate_group(late, group, 0)
if pending[1] > 0 then move_pending(old, late, group, '+', pending[1]) end
mark_read(late, group, read)
redis.call('DEL', old)
return 1
