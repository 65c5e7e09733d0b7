-- Restores the states of idempotent producers from the archive. It does not overwrite a newer
-- state.
--
-- KEYS: the states
-- ARGV: the ms to keep them, then the value of each. A value begins with the position of its record
for i, key in ipairs(KEYS) do
  local value, known = ARGV[1 + i], redis.call('GET', key)
  if not known or known:sub(1, 21) < value:sub(1, 21) then redis.call('SET', key, value, 'PX', ARGV[1]) end
end
return 1
