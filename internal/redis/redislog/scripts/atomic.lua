-- Runs several atomic appends to one stream, in order. Each append writes all of its records or none, and
-- succeeds or fails independently of the others. An append can have two preconditions: its idempotency key
-- must be new, and with IfLast, the last record of a record key must have an expected ID.
--
-- A padded ID is an entry ID with leading zeros, 21 characters long, so that IDs compare as strings.
--
-- Reply: a list with one string for each append (see Outcome in atomic.go).
--   'WRITTEN'               all records were appended
--   'DUPLICATE <value>'     the idempotency key already exists, with this value
--   'CONFLICT <padded ID>'  IfLast did not match this actual last ID
--   'VERIFY <padded ID>'    the last record may be only in the archive: search up to this ID, and call again
--   'TOMBSTONES'            an erasure has begun since the caller checked the record key
--   'BEHIND'                the key index is not complete yet: call again
--   'RECOVERING'            the idempotency keys have not been restored from the archive yet
--   'PARTIAL'               a write failed, and the append's earlier records could not be removed
--   any other text          an error from Redis, after which none of the append's records exists
--
-- Three replies reject the whole call before it writes: the error RECOVERING if an archived stream is not
-- ready, the list {'EPOCH <epoch>'} if its epoch is not expected_epoch, and the error VOID if the fence exists.

-- include lib/check_epoch.lua: check_epoch
-- include lib/epoch.lua: RECOVERING
-- include lib/key_index.lua: advance_index, update_index
-- include lib/last_ids.lua: cache_last_ids
-- include lib/padded_ids.lua: first_padded_id, padded_id
-- include lib/removed.lua: count_removed, removed_key

local live = KEYS[1]      -- the live stream, which receives the records
local index = KEYS[2]     -- the key index, a sorted set that lists the records in Redis by record key
local last_ids = KEYS[3]  -- the hash that caches each record key's last ID, even after a trim
local trim_mark = KEYS[4] -- the stream whose only entry has the newest ID that evtlog has trimmed
local undo = KEYS[5]      -- the stream that describes unarchived calls, so that a recovery can undo them
local epoch_key = KEYS[6] -- the hash with the epoch, a token that changes whenever Redis may have lost data
local fence = KEYS[7]     -- a string that exists once the caller has given up this connection
-- KEYS[8...]: the Redis key of the idempotency key of each append that has one, in the order of the appends

local requirement = ARGV[1]       -- 'ready' if the caller knows that the stream has an archive, or ''
local window = ARGV[2]            -- the idempotency window in ms, which in an archived stream starts once the record is archived
local expected_epoch = ARGV[3]    -- the epoch that the caller has last seen; ignored without an archive
local newest_at_connect = ARGV[4] -- the newest padded ID that the caller knew when it connected
-- ARGV[5...]: the appends, one after the other. Each consists of:
--   1. Only with IfLast, three arguments: 'IF', the record key ('' for the whole stream), and the condition.
--      The condition is the expected padded ID. If the caller has searched the log, as it must after VERIFY,
--      the same string continues with two more padded IDs: how far it has searched, and the last record found.
--      An entity adds the version of the tombstones that it has checked to 'IF', as in 'IF0-0'.
--   2. The value to store under the idempotency key, "<last entry ID> <digest of the records>", or '' if the
--      append has no idempotency key.
--   3. The number of records.
--   4. For each record: its record key or '', its padded ID, the number of its XADD arguments, and those
--      arguments, which are the entry ID followed by the names and values of the fields.

local state = check_epoch(live, epoch_key, requirement)
if not state then return {err = RECOVERING} end
local is_archived = state.is_archived
if is_archived and state.epoch ~= expected_epoch then return {'EPOCH ' .. state.epoch} end

local call, pcall_redis, ARGV = redis.call, redis.pcall, ARGV -- local variables are faster than global ones
local values = call('MGET', fence, unpack(KEYS, 8))
if values[1] then return {err = 'VOID the connection was given up'} end

-- Redis contains every record above whole_above, and top is the newest padded ID. Both are read
-- lazily by the first condition. The other three are the results of update_index.
local whole_above, top, cursor, complete, cached_through
-- stream_start and stream_end are like whole_above and top, but ignore newest_at_connect,
-- which would hide a deletion of the stream.
local stream_start, stream_end
-- trimmed is the padded ID of the trim mark, or ''.
local trimmed
-- These variables track the writes of this call: the newest ID, the new index members, the new fields
-- of the cache of last IDs, the newest padded ID of each record key, and the value of each idempotency key.
local newest, members, fields, by_key, by_idempotency_key = nil, {}, {}, {}, {}
-- undo_fields contains the fields of this call's entry in the undo stream (see undo.lua).
local undo_fields = is_archived and {'first', '', 'window', window}

-- later returns the greater of two padded IDs, or a if b is false.
local function later(a, b) return b and a < b and b or a end

local function read_ends()
  local entry = call('XREVRANGE', live, '+', '-', 'COUNT', '1')[1]
  local id = entry and entry[1] or '0-0'
  local info = not entry and call('EXISTS', live) == 1 and call('XINFO', 'STREAM', live) or {}
  for i = 1, #info, 2 do
    if info[i] == 'last-generated-id' and info[i + 1] ~= '' then id = info[i + 1] end
  end
  trimmed = first_padded_id(trim_mark) or ''
  stream_start = later(first_padded_id(live) or padded_id(id), trimmed)
  stream_end = later(stream_start, padded_id(id))
  -- Without an epoch, the server may have lost records before this connection was opened.
  local doubtful = not is_archived and newest_at_connect
  whole_above = later(stream_start, doubtful)
  top = later(stream_end, doubtful)
end

-- is_cached_last reports whether the cache of last IDs confirms an expected ID. The record must
-- either be at or below the trim mark, and thus archived, or still be in Redis. A record between those
-- two ranges may have been trimmed by another client before it was archived.
local function is_cached_last(key, expected)
  return cached_through and (expected <= trimmed or whole_above < expected) and call('HGET', last_ids, key) == expected
end

-- check_if_last returns nil if a condition holds, and otherwise the reply.
local function check_if_last(key, condition)
  if not whole_above then read_ends() end
  local last
  if key == '' then
    last = newest and padded_id(newest) or top
  else
    if not cursor then cursor, complete, cached_through = update_index(live, index, last_ids) end
    if not complete then return 'BEHIND' end
    if not by_key[key] and is_cached_last(key, condition) then return nil end
    last = by_key[key]
      or (call('ZREVRANGEBYLEX', index, '(' .. key .. '\1', '(' .. key .. '\0', 'LIMIT', '0', '1')[1] or ''):sub(-21)
  end
  if last <= whole_above then -- a later record may be in the archive only
    local verified = condition:sub(22, 42)
    if verified < stream_start or stream_end < verified then return 'VERIFY ' .. stream_end end
    last = condition:sub(43)
  end
  if last == condition then return nil end -- the usual case, which needs no substring
  if last ~= condition:sub(1, 21) then return 'CONFLICT ' .. last end
end

-- check_idempotency_key returns nil if an idempotency key is new, and otherwise the reply. known is
-- its value before this call.
local function check_idempotency_key(idempotency_key, known)
  if state.keys_missing then return 'RECOVERING' end
  local first = known or by_idempotency_key[idempotency_key]
  if not first then return nil end
  return 'DUPLICATE ' .. first
end

-- remember stores an idempotency key. It returns nil or the error.
local function remember(idempotency_key, value)
  if is_archived then return pcall_redis('SET', idempotency_key, value).err end
  return pcall_redis('SET', idempotency_key, value, 'PX', window).err
end

-- Record n of the current append starts at ARGV[starts[n]]. written counts its records that were
-- added, and ids contains their IDs. The tables are reused, because creating tables is slow.
local starts, ids, written = {}, {}, 0

-- append checks an append's preconditions and writes its records. It returns nil on success, and
-- otherwise the reply.
local function append(records, idempotency_key, known, value, key, condition)
  local reply = idempotency_key and check_idempotency_key(idempotency_key, known)
    or condition and check_if_last(key, condition)
  if reply then return reply end
  for n = 1, records do
    local id = pcall_redis('XADD', live, unpack(ARGV, starts[n] + 3, starts[n + 1] - 1))
    if type(id) ~= 'string' then return id.err end
    ids[n] = id
    written = n
  end
  if idempotency_key then
    local failure = remember(idempotency_key, value)
    if failure then return failure end
    by_idempotency_key[idempotency_key] = value
  end
end

-- roll_back removes the records of a failed append, which no reader has seen yet. failure is a reply or an error.
local function roll_back(failure)
  if written > 0 then
    if pcall_redis('XDEL', live, unpack(ids, 1, written)) ~= written then return 'PARTIAL' end
    pcall(count_removed, removed_key(epoch_key), 'own', written)
  end
  return type(failure) == 'table' and failure.err or failure
end

-- note_keys remembers the keys of the written records, for later conditions and for the index.
local function note_keys()
  for n = 1, written do
    local key = ARGV[starts[n]]
    if key ~= '' then
      local at, size = ARGV[starts[n] + 1], #members
      by_key[key] = at
      members[size + 1] = '0'
      members[size + 2] = key .. '\0' .. at
      fields[size + 1] = key
      fields[size + 2] = at
    end
  end
end

-- note_undo remembers how to undo the append that was just written.
local function note_undo(idempotency_key)
  local size = #undo_fields
  if not newest then undo_fields[2] = ids[1] end
  if not idempotency_key then return end
  undo_fields[size + 1] = idempotency_key
  undo_fields[size + 2] = ''
end

-- The script must not fail after its first write, because the caller would not learn which appends
-- succeeded.
local replies, i, last_key, last_word = {}, 5, 7, #ARGV
local if_current = 'IF' .. state.tombstones
while i < last_word do
  local key, condition = nil, nil
  local is_conditional = ARGV[i] == if_current or ARGV[i] == 'IF'
  local is_outdated = not is_conditional and ARGV[i]:sub(1, 2) == 'IF'
  if is_conditional or is_outdated then
    key, condition = ARGV[i + 1], ARGV[i + 2]
    i = i + 3
  end
  local value, records = ARGV[i], ARGV[i + 1] + 0
  starts[1] = i + 2
  for n = 1, records do starts[n + 1] = starts[n] + 3 + ARGV[starts[n] + 2] end
  local idempotency_key, known = nil, nil
  if value ~= '' then
    last_key = last_key + 1
    idempotency_key, known = KEYS[last_key], values[last_key - 6]
  end
  written = 0
  local _, failure = nil, 'TOMBSTONES'
  if not is_outdated then _, failure = pcall(append, records, idempotency_key, known, value, key, condition) end
  if failure then
    replies[#replies + 1] = roll_back(failure)
  else
    replies[#replies + 1] = 'WRITTEN'
    if is_archived and (idempotency_key or not newest) then note_undo(idempotency_key) end
    newest = ids[records]
    if complete then note_keys() end
  end
  i = starts[records + 1]
end
if is_archived and newest then pcall_redis('XADD', undo, newest, unpack(undo_fields)) end
if complete and newest and newest ~= cursor then
  pcall(advance_index, index, cursor, newest, members)
  -- Only archived streams, which have an epoch, use the cache of last IDs. In other streams a trim
  -- removes records from the log, so the cache could name a record that no longer exists.
  if is_archived then pcall(cache_last_ids, last_ids, newest, fields) end
end
return replies
