-- Publishes the archive's new watermark, if no other process has published one meanwhile
-- and the server is still the one that the archived records were read from.
--
-- KEYS: live stream, trim mark, watermark, rewind mark, once:restored, once:archived
-- ARGV: the watermark before ('' for none) and its entry ID, the new one, the server's
-- replication ID ('' if it does not tell), which changes with each start and each failover,
-- the entry ID of the newest of the records, and the IDs of those with an idempotency key
-- Reply: 1 if it was published
local live, trimmed, watermark, rewound = KEYS[1], KEYS[2], KEYS[3], KEYS[4]
local known, archived, new, server = ARGV[1], ARGV[2], ARGV[3], ARGV[4]
if (redis.call('GET', watermark) or '') ~= known then return 0 end
local info = server ~= '' and redis.pcall('INFO', 'replication')
if type(info) == 'string' then
  -- A promoted replica shows the old ID too, as master_replid2.
  if not info:find('master_replid:' .. server, 1, true) then return 0 end
elseif newest_through(live, ARGV[5]) ~= ARGV[5] then
  return 0 -- Without INFO the newest record is the evidence.
end
mark_lost(live, trimmed, rewound, archived)
redis.call('SET', watermark, new)
if ARGV[6] ~= '' and newest_through(live, ARGV[5]) ~= ARGV[5] then
  redis.call('HSET', KEYS[5], 'skipped', ARGV[5]) -- a wipe may have taken the records and their keys; see once.lua
end
local window = ARGV[6] ~= '' and redis.call('HGET', KEYS[5], 'window')
if window then -- best effort: without this list, a retried append consults the archive
  local oldest = math.max(0, ARGV[5]:match('%d+') - window)
  redis.pcall('XADD', KEYS[6], 'MINID', '~', string.format('%.0f', oldest), ARGV[5], 'ids', ARGV[6])
  redis.pcall('PEXPIRE', KEYS[6], window)
end
return 1
