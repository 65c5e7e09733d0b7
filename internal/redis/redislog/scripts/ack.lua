-- Acknowledges an entry, in whichever of a group's streams it is pending.
--
-- KEYS: live stream, catch-up stream
-- ARGV: group, entry ID
-- Reply: 0 if the entry was not pending
return redis.call('XACK', KEYS[1], ARGV[1], ARGV[2]) + redis.call('XACK', KEYS[2], ARGV[1], ARGV[2])
