-- Ends a script before its first write unless the stream meets a requirement. This file follows
-- epoch.lua. The requirement is the last argument, and is removed from ARGV:
--   ''        the stream must be ready if a writer has stored an archive's identity
--   'ready'   the stream must be ready
--   an epoch  this epoch must be current, in any phase
local requirement = table.remove(ARGV)
local has_epoch = requirement ~= '' or (stored[4] or '') ~= ''
if requirement == '' or requirement == 'ready' then
  if has_epoch and phase ~= 'ready' then return NOT_READY end
elseif requirement ~= epoch then
  return NOT_READY
end
