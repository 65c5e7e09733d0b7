-- Functions about restored idempotency keys. This file is prepended to the scripts that use it.
--
-- The hash once:restored has the state of the restores:
--   epoch        a random token, which a wipe removes
--   through      the archive's watermark at the last restore, an entry ID
--   window       the ms of history that the last restore has covered
--   skipped      the last watermark that was published without its record, an entry ID: Redis may lack records up to it
--   server:<id>  exists for each server that had a restore; restores counts them

local function entry_below(a, b)
  local a_ms, a_seq = a:match('(%d+)%-(%d+)')
  local b_ms, b_seq = b:match('(%d+)%-(%d+)')
  if a_ms ~= b_ms then return tonumber(a_ms) < tonumber(b_ms) end
  return tonumber(a_seq) < tonumber(b_seq)
end

-- restore_state returns whether the server has all keys of the last window ms. It also returns the
-- watermark of the last restore, or false if that was shorter, and whether a rewind has passed it.
local function restore_state(restored, server, window)
  local state = redis.call('HMGET', restored, 'through', 'window', 'skipped', 'server:' .. server)
  local through = state[1] and tonumber(state[2]) >= tonumber(window) and state[1]
  local passed = through and state[3] and entry_below(through, state[3])
  return through and not passed and state[4], through, passed
end
