-- Says whether a group can be used without a look at the archive.
--
-- KEYS: live stream, stamp, late stream
-- ARGV: group
-- Reply: the stamp's id, and its epoch. That is '' also if the group has only its late stream.
local id, epoch = read_stamp()
local function has_group(key)
  local pending = redis.pcall('XPENDING', key, ARGV[1])
  return type(pending) == 'table' and not pending.err
end
if not has_group(KEYS[1]) and has_group(KEYS[3]) then epoch = '' end
return {id, epoch}
