-- Stores the snapshot of an entity, unless its records may have been erased or deleted since they were read.
-- When the hash of newer snapshots is full, it replaces the hash of older snapshots.
--
-- Reply: 1 if the snapshot was stored, or 0.

local newer = KEYS[1]    -- the hash of newer snapshots
local older = KEYS[2]    -- the hash of older snapshots
local live = KEYS[3]     -- the live stream
local erasures = KEYS[4] -- the erasure counter

local field = ARGV[1]               -- the entity's field
local expected_erasures = ARGV[2]   -- the erasure counter before the records were read, or ''
local data = ARGV[3]                -- the encoded snapshot
local ttl = ARGV[4]                 -- the TTL of the hash in ms
local max_bytes = tonumber(ARGV[5]) -- the size at which a hash is full

local FIELD_BYTES = 100 -- what Redis needs for a field, besides its value

if redis.call('EXISTS', live) == 0 then return 0 end
if (redis.call('GET', erasures) or '') ~= expected_erasures then return 0 end

local replaced = redis.call('HSTRLEN', newer, field)
local added = redis.call('HSET', newer, field, data)
redis.call('HDEL', older, field)
redis.call('PEXPIRE', newer, ttl)
if redis.call('HINCRBY', newer, 'bytes', #data - replaced + added * FIELD_BYTES) >= max_bytes then
  redis.call('UNLINK', older) -- RENAME would block the server while it frees the hash
  redis.call('RENAME', newer, older)
end
return 1
