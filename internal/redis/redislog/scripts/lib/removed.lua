-- Counts the entries that leave the live stream (see removals.go).

-- removed_key returns the Redis key of the hash with the counts. It is derived from the key of the epoch
-- hash, so that atomic appends need not send it.
local function removed_key(epoch_key) return epoch_key:sub(1, -1 - #'epoch') .. 'removed' end

-- count_removed adds n to the count 'own' or 'others'.
local function count_removed(removed, whose, n)
  if n ~= 0 then redis.call('HINCRBY', removed, whose, string.format('%.0f', n)) end
end

-- uncounted returns how many removed entries both counts lack. info is the map of XINFO STREAM.
local function uncounted(removed, info)
  local counts = redis.call('HMGET', removed, 'own', 'others')
  return info['entries-added'] - info.length - (counts[1] or 0) - (counts[2] or 0)
end
