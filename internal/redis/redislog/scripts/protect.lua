-- Keeps the command that follows from skipping or dropping a group's archived records, if another
-- Redis client has removed them. The script cannot be called again first, so it moves all pending entries.
--
-- KEYS: live stream, counts of removals, trim mark, committed, last IDs
-- ARGV: group, the key prefix of catch-up streams
local live, group = KEYS[1], ARGV[1]
local position = position_of(live, group)
if phase ~= 'ready' or not position then return 0 end
local published = last_id(KEYS[4])
local new_mark = earlier(removed_through(info), published)
if less(position, new_mark) or #redis.call('XPENDING', live, group, '-', new_mark, 1) > 0 then
  cover(KEYS[3], KEYS[5], ARGV[2], new_mark, published, 1000000000)
end
return 0
