-- Counts the entries that leave the live stream (see removals.go). This file follows epoch.lua. The
-- key of the counts is derived here, so that atomic appends need not send it.
local function removed_key() return epoch_key:sub(1, -1 - #'epoch') .. 'removed' end

-- count_removed adds n to the count 'own' or 'others'.
local function count_removed(whose, n)
  if n ~= 0 then redis.call('HINCRBY', removed_key(), whose, string.format('%.0f', n)) end
end

-- uncounted returns how many removed entries both counts lack. info is the map of XINFO STREAM.
local function uncounted(info)
  local counts = redis.call('HMGET', removed_key(), 'own', 'others')
  return info['entries-added'] - info.length - (counts[1] or 0) - (counts[2] or 0)
end
