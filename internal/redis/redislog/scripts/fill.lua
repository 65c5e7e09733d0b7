-- Has two uses for a lagging group. With five keys, it checks that the XADD commands that follow in
-- the same transaction may fill the catch-up stream. With three keys, it returns the group to the
-- live stream.
--
-- KEYS: live stream, catch-up stream, trim mark; to fill, also a temporary key and the erasure
-- count
-- ARGV: group, and the expected last ID of the catch-up stream; to fill, the erasure count from
-- before the records were read; to return, the ID up to which the archive has no further records
-- Reply: 1 on success; 0 if the group is not ready, another process has changed it, or the records
-- may have been erased
local live, catchup, trimmed, temporary = KEYS[1], KEYS[2], KEYS[3], KEYS[4]
local group, newest, through = ARGV[1], ARGV[2], not temporary and ARGV[3]
local erased = temporary and (redis.call('GET', KEYS[5]) or '') ~= ARGV[3]
local read = position_of(catchup, group)
if erased or not read or position_of(live, group) ~= LAGGING_POSITION or last_id(catchup) ~= newest then
  -- Renaming the stream turns the following XADD NOMKSTREAM commands into no-ops.
  if temporary then redis.pcall('RENAME', catchup, temporary) end
  return 0
end

if through then
  remove_finished(catchup, group)
  if has_above(catchup, read) or has_above(trimmed, through) then return 0 end
  recreate_group(live, group, later(through, newest))
end
return 1
