-- Maintains the index of records by key. This file is prepended to the scripts that use it.
--
-- KEYS[1] is the live stream, and KEYS[2] is the index, a sorted set with equal scores. The index
-- contains "<key>\0<position>" for each record with a key, and "\0<id>" for the cursor, which is
-- the newest indexed entry. A position is an entry ID that is padded so that positions compare as
-- strings.
local live, index = KEYS[1], KEYS[2]

-- STEP is how many small entries one call indexes, so that it takes about two milliseconds.
local STEP = 300

local function position(id)
  if #id <= 21 and id:byte(14) == 45 then return id:sub(1, 14) .. ('0000000'):sub(#id - 13) .. id:sub(15) end
  local ms, seq = id:match('(%d+)-(%d+)')
  if #ms > 13 then ms = '9999999999999' end
  if #seq > 7 then seq = '9999999' end
  return ('0'):rep(13 - #ms) .. ms .. '-' .. ('0'):rep(7 - #seq) .. seq
end

-- first_position returns the position of the oldest entry of a stream, nil if it is empty.
local function first_position(stream)
  local entry = redis.call('XRANGE', stream, '-', '+', 'COUNT', '1')[1]
  return entry and position(entry[1])
end

-- key_and_size returns the key of an entry by the rule of Record.Key, or nil, and its bytes.
local function key_and_size(fields)
  local key, size = nil, 0
  for i = 1, #fields, 2 do
    if not key and fields[i] == 'key' then key = fields[i + 1] end
    size = size + #fields[i] + #fields[i + 1]
  end
  if key and (#key == 0 or #key > 256 or key:find('\0', 1, true)) then key = nil end
  return key, size
end

-- advance adds pairs of score and member, and moves the cursor.
local function advance(from, to, members)
  redis.call('ZADD', index, '0', '\0' .. to, unpack(members))
  redis.call('ZREM', index, '\0' .. from)
end

-- read_cursor returns the cursor. It first drops the index if the cursor's entry has left the
-- stream, or if the index has grown much larger than the stream.
local function read_cursor()
  local cursor = redis.call('ZRANGE', index, '0', '0')[1]
  if not cursor then return '0-0' end
  cursor = cursor:sub(2)
  local bloated = redis.call('ZCARD', index) > 4 * redis.call('XLEN', live) + 10000
  if not bloated and redis.call('XRANGE', live, cursor, cursor)[1] then return cursor end
  redis.call('UNLINK', index)
  return '0-0'
end

-- open_last_ids sets cached_through. It drops the cache of last IDs if the cache can no longer catch
-- up: either the cache is behind the cursor, or its newest entry has left the stream. A cache that is
-- ahead of the cursor is normal while the index is being rebuilt.
local function open_last_ids(cursor)
  local id = redis.call('HGET', last_ids, '')
  cached_through = id
  if not id or id == cursor then return end
  if position(id) < position(cursor) or not redis.call('XRANGE', live, id, id)[1] then drop_last_ids() end
end

-- index_page indexes the entries that follow the cursor. It returns the new cursor and their size in bytes.
local function index_page(cursor, page)
  local members, fields, bytes = {}, {}, 0
  local cached = cached_through and position(cached_through)
  for _, entry in ipairs(page) do
    local key, size = key_and_size(entry[2])
    local p = key and position(entry[1])
    bytes = bytes + size + 64 * #entry[2]
    if p and p >= '1704067200000-0000000' and p <= '3903090455551-4194303' and p:sub(15) <= '4194303' then -- a record ID
      members[#members + 1], members[#members + 2] = '0', key .. '\0' .. p
      if cached and cached < p then fields[#fields + 1], fields[#fields + 2] = key, p end
    end
  end
  local newest = page[#page][1]
  advance(cursor, newest, members)
  if cached and cached < position(newest) then cache_last_ids(newest, fields) end
  return newest, bytes
end

-- update indexes up to STEP new entries. It returns the cursor, and whether that is the newest entry.
local function update()
  local cursor, budget, count = read_cursor(), STEP, 2
  open_last_ids(cursor)
  while budget > 0 do
    local page, bytes = redis.call('XRANGE', live, '(' .. cursor, '+', 'COUNT', count), 0
    if #page > 0 then cursor, bytes = index_page(cursor, page) end
    if #page < count then return cursor, true end
    budget = budget - math.max(count, bytes / 1024)
    if count < 32 and bytes < 65536 then count = count * 4 end
  end
  return cursor, false
end
