-- Keeps a script from using data that Redis may have lost in part.

-- include lib/epoch.lua: read_epoch

-- check_epoch returns the stream's state, or nil unless the stream meets a requirement. Call it before the
-- first write. The requirement is one of:
--   ''        the stream must be ready if a writer has stored an archive's identity
--   'ready'   the stream must be ready
--   an epoch  this epoch must be current, in any phase
local function check_epoch(live, epoch_key, requirement)
  local epoch, phase, archive, keys_missing, tombstones = read_epoch(live, epoch_key)
  local is_archived = requirement ~= '' or archive ~= ''
  if requirement == '' or requirement == 'ready' then
    if is_archived and phase ~= 'ready' then return nil end
  elseif requirement ~= epoch then
    return nil
  end
  return {epoch = epoch, phase = phase, is_archived = is_archived, keys_missing = keys_missing, tombstones = tombstones}
end
