-- Begins a restore of idempotency keys, if one is needed.
--
-- KEYS: once:restored, watermark
-- ARGV: the fallback of server_id, the window in ms, a random token
-- Reply: nothing if Redis has the keys. Otherwise the server, the epoch, and two IDs up to which Redis
-- has the keys: an entry ID, and a published watermark or ''
local restored, server = KEYS[1], server_id(ARGV[1])
local complete, through, passed = restore_state(restored, server, ARGV[2])
if complete then return {} end

local MAX_SERVERS = 100
if tonumber(redis.call('HGET', restored, 'restores') or 0) >= MAX_SERVERS then
  redis.call('DEL', restored)
  through = false
end
local epoch = redis.call('HGET', restored, 'epoch') or ARGV[3]
redis.call('HSET', restored, 'epoch', epoch)
-- Redis loses only its newest writes. A key is written before the watermark of its record is published.
local published = through and not passed and redis.call('GET', KEYS[2])
return {server, epoch, through or '0-0', published or ''}
