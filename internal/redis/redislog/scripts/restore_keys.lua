-- Restores idempotency keys and the states of idempotent producers from the archive.
--
-- KEYS: live stream, and then the keys to set
-- ARGV: for each key to set, its value and its TTL in ms
ignore_memory_limit()
for i = 2, #KEYS do
  redis.call('SET', KEYS[i], ARGV[2 * i - 3], 'PX', ARGV[2 * i - 2])
end
return 1
