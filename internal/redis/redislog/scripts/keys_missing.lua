-- Sets State.KeysMissing (see epoch.go).
--
-- KEYS: live stream
-- ARGV: an entry ID, or '0-0' if no idempotency keys are missing
if ARGV[1] == '0-0' then return redis.call('HDEL', epoch_key, 'keys_missing') end
ignore_memory_limit()
return redis.call('HSET', epoch_key, 'keys_missing', ARGV[1])
