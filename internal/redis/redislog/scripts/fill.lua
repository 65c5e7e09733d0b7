-- Prepares the late stream of a group for the next records from the archive, which the same
-- transaction adds. Without records it lets the group return to the live stream, if it has
-- read everything before.
--
-- KEYS: live stream, late stream, trimmed mark; with records also a name for the late stream
-- that no group uses, and the count of erasures
-- ARGV: group, the newest id of the late stream that the records follow; to return: the id up
-- to which there are no other records; with records: the count of erasures before they were read
-- Reply: 1 if the records are added or the group returned; 0 if it is too early, another
-- process was faster, or the records may have been erased
local live, late, trimmed, aside = KEYS[1], KEYS[2], KEYS[3], KEYS[4]
local group, newest, through = ARGV[1], ARGV[2], not aside and ARGV[3]
local erased = aside and (redis.call('GET', KEYS[5]) or '') ~= ARGV[3]
local read = position_of(late, group)
if erased or not read or position_of(live, group) ~= LATE_POSITION or last_id(late) ~= newest then
  -- XADD NOMKSTREAM adds nothing to a stream that is away.
  if aside then redis.pcall('RENAME', late, aside) end
  return 0
end

if through then
  remove_finished(late, group)
  if has_above(late, read) or has_above(trimmed, through) then return 0 end
  recreate_group(live, group, later(through, newest))
end
return 1
