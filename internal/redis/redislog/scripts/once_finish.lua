-- Ends a restore of idempotency keys, unless Redis has restarted, failed over or been wiped since it began.
--
-- KEYS: once:restored
-- ARGV: the server and the epoch from once_begin.lua, the window in ms, the entry ID of the archive's watermark
local restored, server = KEYS[1], ARGV[1]
if server_id(server) ~= server or redis.call('HGET', restored, 'epoch') ~= ARGV[2] then return 0 end
redis.call('HSET', restored, 'server:' .. server, '1', 'window', ARGV[3], 'through', ARGV[4])
redis.call('HINCRBY', restored, 'restores', 1)
return 1
