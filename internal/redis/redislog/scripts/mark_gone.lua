-- Handles pending entries that another client has trimmed before they were archived. It moves them
-- to the group's catch-up stream with a placeholder body, so that their consumer reports the loss.
--
-- KEYS: live stream, catch-up stream, watermark
-- ARGV: group, the newest ID to move, the archive's watermark
-- Reply: 1 if it must be called again
local live, catchup, group = KEYS[1], KEYS[2], ARGV[1]
if redis.call('GET', KEYS[3]) ~= ARGV[3] or not position_of(live, group) then return 0 end
if not is_catchup_stream(catchup, group) or not trimmed_pending(live, catchup, group) then return 0 end
return move_pending(live, catchup, group, ARGV[2], MAX_MOVES) == MAX_MOVES and 1 or 0
