-- Caches the position of each key's last record, so that IfLast need not read the archive after that
-- record has been trimmed. This file is prepended to keyindex.lua, which keeps the cache up to date.
--
-- KEYS[3] is the cache, a hash from record keys to positions. Its field '' contains the ID of the
-- newest entry that the cache reflects. A missing field proves nothing, so deleting the hash is always
-- safe. Whatever removes records from the log, rather than only from Redis, must delete the hash.
local last_ids = KEYS[3]

-- The cache is deleted when it exceeds MAX_LAST_IDS keys, or LAST_IDS_TTL ms after its last update.
local MAX_LAST_IDS, LAST_IDS_TTL = 200000, '60000'

-- cached_through is the value of the field '', or false if there is no cache.
local cached_through = false

local function drop_last_ids()
  redis.call('UNLINK', last_ids)
  cached_through = false
end

-- cache_last_ids stores pairs of key and position, which must cover all entries after cached_through
-- up to the ID through.
local function cache_last_ids(through, fields)
  local added = redis.call('HSET', last_ids, '', through, unpack(fields))
  cached_through = through
  redis.call('PEXPIRE', last_ids, LAST_IDS_TTL)
  if added ~= 0 and redis.call('HLEN', last_ids) > MAX_LAST_IDS then drop_last_ids() end
end
