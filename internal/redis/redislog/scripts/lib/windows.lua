-- On an archived stream, an idempotency key has no TTL until its record is archived, because the caller may
-- have to retry for that long.

-- start_windows starts the TTL of the idempotency keys in an entry of the undo stream (see undo.lua).
local function start_windows(fields)
  local call, window = redis.call, fields[4]
  for i = 5, #fields, 2 do call('PEXPIRE', fields[i], window, 'NX') end
end
