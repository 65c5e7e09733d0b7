-- Restores idempotency keys from the archive. It does not overwrite a key that Redis holds for a
-- different append.
--
-- KEYS: the idempotency keys
-- ARGV: for each key its value, and the ms to keep it
for i, key in ipairs(KEYS) do
  local value, ms = ARGV[2 * i - 1], ARGV[2 * i]
  local known = redis.call('GET', key)
  if not known then
    redis.call('SET', key, value, 'PX', ms)
  elseif value:sub(1, #known) == known then
    redis.call('SET', key, value, 'KEEPTTL')
    redis.call('PEXPIRE', key, ms, 'GT')
  end
end
return 1
