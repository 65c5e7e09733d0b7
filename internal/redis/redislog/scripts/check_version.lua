-- Reads the version of the positions, so that the caller knows whether a group may need to be
-- restored from the archive.
--
-- KEYS: live stream, version, catch-up stream
-- ARGV: group
-- Reply: the version's ID and epoch. The epoch is '' if the group exists only in its catch-up
-- stream.
local id, epoch = read_version()
local function has_group(key)
  local pending = redis.pcall('XPENDING', key, ARGV[1])
  return type(pending) == 'table' and not pending.err
end
if not has_group(KEYS[1]) and has_group(KEYS[3]) then epoch = '' end
return {id, epoch}
