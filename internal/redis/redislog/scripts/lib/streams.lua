-- Inspects and trims a Redis stream.

-- last_id returns the newest ID that a stream ever had.
local function last_id(key)
  local info = redis.call('EXISTS', key) == 1 and redis.call('XINFO', 'STREAM', key) or {}
  for i = 1, #info, 2 do
    if info[i] == 'last-generated-id' then return info[i + 1] end
  end
  return '0-0'
end

-- newest_through returns the newest ID at or below an ID that is in the stream, or 0-0.
-- It looks forward first: an XREVRANGE that begins below the oldest entry visits the whole stream.
local function newest_through(key, id)
  if id ~= '+' and #redis.call('XRANGE', key, '-', id, 'COUNT', 1) == 0 then return '0-0' end
  return (redis.call('XREVRANGE', key, id, '-', 'COUNT', 1)[1] or {'0-0'})[1]
end

-- has_above reports whether the stream has an entry above an ID.
local function has_above(key, id)
  return #redis.call('XRANGE', key, '(' .. id, '+', 'COUNT', 1) > 0
end

-- trim_below removes all entries below an ID, and returns their number. Like every exact
-- trim by id, it always names an entry that exists. At another id, XTRIM can leave a node that
-- has deleted entries only, and Redis 8 cannot load a snapshot with one (redis issue 15808).
local function trim_below(key, id)
  local oldest_kept = redis.call('XRANGE', key, id, '+', 'COUNT', 1)[1]
  if not oldest_kept then return redis.call('XTRIM', key, 'MAXLEN', 0) end
  return redis.call('XTRIM', key, 'MINID', oldest_kept[1])
end
