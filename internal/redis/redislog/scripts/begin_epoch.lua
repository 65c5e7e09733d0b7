-- Begins a new epoch on this server, unless the stream has changed since the caller checked it.
-- state.lua follows, and provides the reply.
--
-- KEYS: live stream, watermark, trim mark, last IDs
-- ARGV: the expected epoch and phase, and then the new ones
if epoch ~= ARGV[1] or phase ~= ARGV[2] then return NOT_READY end
ignore_memory_limit()
redis.call('UNLINK', KEYS[4]) -- an old snapshot of Redis may name records that have since been erased
-- The marker is positioned above every ID, so that Redis never counts an entry as unread by it.
if not has_marker() then redis.call('XGROUP', 'CREATE', KEYS[1], MARKER, '9223372036854775807-0', 'MKSTREAM') end
epoch, phase = ARGV[3], ARGV[4]
redis.call('HSET', epoch_key, 'epoch', epoch, 'server', replication_id(), 'phase', phase)
