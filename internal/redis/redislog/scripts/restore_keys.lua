-- Restores idempotency keys from the archive. Each value begins with the entry ID of its record, and
-- does not replace the value of a newer record.
--
-- Reply: unused.

-- include lib/check_epoch.lua: check_epoch
-- include lib/epoch.lua: RECOVERING
-- include lib/memory.lua: ignore_memory_limit

local live = KEYS[1]                 -- the live stream
-- KEYS[2...]: the Redis keys to set
local epoch_key = table.remove(KEYS) -- the last key: the epoch hash

-- ARGV[1...]: for each key to set, its value and its TTL in ms
local requirement = table.remove(ARGV) -- the last argument: the epoch or phase that check_epoch requires

if not check_epoch(live, epoch_key, requirement) then return {err = RECOVERING} end

local function is_older(value, other)
  local ms, seq = value:match('^(%d+)%-(%d+)')
  local other_ms, other_seq = other:match('^(%d+)%-(%d+)')
  if ms ~= other_ms then return ms < other_ms end
  return ('0'):rep(7 - #seq) .. seq < ('0'):rep(7 - #other_seq) .. other_seq
end

ignore_memory_limit(live)
for i = 2, #KEYS do
  local key, value, ttl = KEYS[i], ARGV[2 * i - 3], ARGV[2 * i - 2]
  local known = redis.call('GET', key)
  if not known or not is_older(value, known) then redis.call('SET', key, value, 'PX', ttl) end
end
return 1
