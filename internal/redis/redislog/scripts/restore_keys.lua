-- Restores idempotency keys from the archive. Each value
-- begins with the entry ID of its record, and does not replace the value of a newer record.
--
-- KEYS: live stream, and then the keys to set
-- ARGV: for each key to set, its value and its TTL in ms
local function is_older(value, other)
  local ms, seq = value:match('^(%d+)%-(%d+)')
  local other_ms, other_seq = other:match('^(%d+)%-(%d+)')
  if ms ~= other_ms then return ms < other_ms end
  return ('0'):rep(7 - #seq) .. seq < ('0'):rep(7 - #other_seq) .. other_seq
end

ignore_memory_limit()
for i = 2, #KEYS do
  local value, known = ARGV[2 * i - 3], redis.call('GET', KEYS[i])
  if not known or not is_older(value, known) then redis.call('SET', KEYS[i], value, 'PX', ARGV[2 * i - 2]) end
end
return 1
