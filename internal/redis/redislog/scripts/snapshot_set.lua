-- Stores the snapshot of an entity, unless its records may have been erased or deleted since they were read.
--
-- Reply: 1 if the snapshot was stored, or 0.

local live = KEYS[1]     -- the live stream
local erasures = KEYS[2] -- the erasure counter
local snapshot = KEYS[3] -- the entity's snapshot

local expected_erasures = ARGV[1] -- the erasure counter before the records were read, or ''
local data = ARGV[2]              -- the encoded snapshot
local ttl = ARGV[3]               -- its TTL in ms

if redis.call('EXISTS', live) == 0 then return 0 end
if (redis.call('GET', erasures) or '') ~= expected_erasures then return 0 end
redis.call('SET', snapshot, data, 'PX', ttl)
return 1
