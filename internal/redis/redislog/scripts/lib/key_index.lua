-- Maintains the index of records by key, which is a sorted set with equal scores. It contains
-- "<key>\0<padded ID>" for each record with a key, and "\0<entry ID>" for the cursor, which is the newest
-- indexed entry.

-- include lib/last_ids.lua: cache_last_ids, open_last_ids
-- include lib/padded_ids.lua: padded_id

-- STEP is how many small entries one call indexes, so that it takes about two milliseconds.
local STEP = 300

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

-- advance_index adds pairs of score and member, and moves the cursor.
local function advance_index(index, from, to, members)
  redis.call('ZADD', index, '0', '\0' .. to, unpack(members))
  redis.call('ZREM', index, '\0' .. from)
end

-- read_cursor returns the cursor. It first drops the index if the cursor's entry has left the
-- stream, or if the index has grown much larger than the stream.
local function read_cursor(live, index)
  local cursor = redis.call('ZRANGE', index, '0', '0')[1]
  if not cursor then return '0-0' end
  cursor = cursor:sub(2)
  local bloated = redis.call('ZCARD', index) > 4 * redis.call('XLEN', live) + 10000
  if not bloated and redis.call('XRANGE', live, cursor, cursor)[1] then return cursor end
  redis.call('UNLINK', index)
  return '0-0'
end

-- index_page indexes the entries that follow the cursor. It returns the new cursor, the new
-- cached_through (see last_ids.lua), and the size of the entries in bytes.
local function index_page(index, last_ids, cursor, cached_through, page)
  local members, fields, bytes = {}, {}, 0
  local cached = cached_through and padded_id(cached_through)
  for _, entry in ipairs(page) do
    local key, size = key_and_size(entry[2])
    local p = key and padded_id(entry[1])
    bytes = bytes + size + 64 * #entry[2]
    if p and p >= '1704067200000-0000000' and p <= '3903090455551-4194303' and p:sub(15) <= '4194303' then -- a record ID
      members[#members + 1], members[#members + 2] = '0', key .. '\0' .. p
      if cached and cached < p then fields[#fields + 1], fields[#fields + 2] = key, p end
    end
  end
  local newest = page[#page][1]
  advance_index(index, cursor, newest, members)
  if cached and cached < padded_id(newest) then cached_through = cache_last_ids(last_ids, newest, fields) end
  return newest, cached_through, bytes
end

-- update_index indexes up to STEP new entries. It returns the cursor, whether that is the newest entry,
-- and cached_through.
local function update_index(live, index, last_ids)
  local cursor, budget, count = read_cursor(live, index), STEP, 2
  local cached_through = open_last_ids(live, last_ids, cursor)
  while budget > 0 do
    local page, bytes = redis.call('XRANGE', live, '(' .. cursor, '+', 'COUNT', count), 0
    if #page > 0 then cursor, cached_through, bytes = index_page(index, last_ids, cursor, cached_through, page) end
    if #page < count then return cursor, true, cached_through end
    budget = budget - math.max(count, bytes / 1024)
    if count < 32 and bytes < 65536 then count = count * 4 end
  end
  return cursor, false, cached_through
end
