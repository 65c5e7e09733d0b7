-- Caches the ID of each key's last record, so that IfLast need not read the archive after that record has
-- been trimmed. key_index.lua keeps the cache up to date.
--
-- The cache is a hash from record keys to padded IDs. Its field '' contains the ID of the newest entry that
-- the cache reflects, which the scripts call cached_through. A missing field proves nothing, so deleting
-- the hash is always safe. Whatever removes records from the log, rather than only from Redis, must delete
-- the hash.

-- include lib/padded_ids.lua: padded_id

-- The cache is deleted when it exceeds MAX_LAST_IDS keys, or LAST_IDS_TTL ms after its last update.
local MAX_LAST_IDS, LAST_IDS_TTL = 200000, '60000'

-- open_last_ids returns cached_through, or false if there is no cache. It deletes a cache that can no longer
-- catch up: either the cache is behind the cursor of the key index, or its newest entry has left the stream.
-- A cache that is ahead of the cursor is normal while the index is being rebuilt.
local function open_last_ids(live, last_ids, cursor)
  local id = redis.call('HGET', last_ids, '')
  if not id or id == cursor then return id end
  if padded_id(cursor) <= padded_id(id) and redis.call('XRANGE', live, id, id)[1] then return id end
  redis.call('UNLINK', last_ids)
  return false
end

-- cache_last_ids stores pairs of key and padded ID, which must cover all entries after cached_through up to
-- the ID through. It returns the new cached_through, or false if it has deleted the cache.
local function cache_last_ids(last_ids, through, fields)
  local added = redis.call('HSET', last_ids, '', through, unpack(fields))
  redis.call('PEXPIRE', last_ids, LAST_IDS_TTL)
  if added == 0 or redis.call('HLEN', last_ids) <= MAX_LAST_IDS then return through end
  redis.call('UNLINK', last_ids)
  return false
end
