-- Runs several atomic appends, each of which writes all of its records or none. A position is an
-- entry ID that is padded to 21 characters.
--
-- KEYS: live stream, key index, last IDs, trim mark, undo, this connection's fence; then the Redis
-- key of each idempotency key.
-- ARGV: the position of the newest ID when the connection was opened, and the epoch that the caller
-- expects. Then, for each append:
--   - with IfLast: 'IF', the record key ('' for the whole stream), and the condition
--   - the value to store under the idempotency key, or '', and the number of records
--   - for each record: its key, its position, the number of XADD arguments, and those arguments
--
-- The last argument is the window in ms of all idempotency keys. On an archived stream, the window
-- starts only when the record is archived (see windows.lua).
--
-- A condition is the expected position. If the caller has searched the log for the key, as it must
-- after a VERIFY reply, two more positions follow: how far it has searched, and the key's last record.
--
-- Reply: for each append, 'WRITTEN', 'DUPLICATE value', 'CONFLICT ID', 'VERIFY ID',
-- 'BEHIND', 'RECOVERING', 'PARTIAL', or an error text, which proves that nothing was written.
-- If the caller expects another epoch, nothing is written, and the reply is only 'EPOCH epoch'.
if has_epoch and epoch ~= ARGV[2] then return {'EPOCH ' .. epoch} end
local call, pcall_redis, ARGV = redis.call, redis.pcall, ARGV
local window = ARGV[#ARGV]
local marks = call('MGET', unpack(KEYS, 6))
if marks[1] then return {err = 'VOID the connection was given up'} end

-- Redis contains every record above whole_above, and top is the newest position. Both are read
-- lazily by the first condition. cursor and complete describe the key index.
local whole_above, top, cursor, complete
-- stream_start and stream_end are like whole_above and top, but ignore the connection's newest ID,
-- which would hide a deletion of the stream.
local stream_start, stream_end
-- trimmed is the position of the trim mark, or ''.
local trimmed
-- These variables track the writes of this call: the newest ID, the new index members, the new fields
-- of the cache of last IDs, the newest position of each record key, and the value of each idempotency key.
local newest, members, fields, by_key, by_once = nil, {}, {}, {}, {}
-- undo contains the fields of this call's entry in the undo stream (see undo.lua).
local undo = has_epoch and {'first', '', 'window', window}

local function later(a, b) return b and a < b and b or a end

local function read_ends()
  local entry = call('XREVRANGE', live, '+', '-', 'COUNT', '1')[1]
  local id = entry and entry[1] or '0-0'
  local info = not entry and call('EXISTS', live) == 1 and call('XINFO', 'STREAM', live) or {}
  for i = 1, #info, 2 do
    if info[i] == 'last-generated-id' and info[i + 1] ~= '' then id = info[i + 1] end
  end
  trimmed = first_position(KEYS[4]) or ''
  stream_start = later(first_position(live) or position(id), trimmed)
  stream_end = later(stream_start, position(id))
  -- Without an epoch, the server may have lost records before this connection was opened.
  local doubtful = not has_epoch and ARGV[1]
  whole_above = later(stream_start, doubtful)
  top = later(stream_end, doubtful)
end

-- is_cached_last reports whether the cache of last IDs confirms an expected position. The record must
-- either be at or below the trim mark, and thus archived, or still be in Redis. A record between those
-- two ranges may have been trimmed by another client before it was archived.
local function is_cached_last(key, expected)
  return cached_through and (expected <= trimmed or whole_above < expected) and call('HGET', last_ids, key) == expected
end

-- check returns nil if a condition holds, and otherwise the reply.
local function check(key, condition)
  if not whole_above then read_ends() end
  local last
  if key == '' then
    last = newest and position(newest) or top
  else
    if not cursor then cursor, complete = update() end
    if not complete then return 'BEHIND' end
    if not by_key[key] and is_cached_last(key, condition) then return nil end
    last = by_key[key] or (call('ZREVRANGEBYLEX', index, '(' .. key .. '\1', '(' .. key .. '\0', 'LIMIT', '0', '1')[1] or ''):sub(-21)
  end
  if last <= whole_above then -- a later record may be in the archive only
    local verified = condition:sub(22, 42)
    if verified < stream_start or stream_end < verified then return 'VERIFY ' .. stream_end end
    last = condition:sub(43)
  end
  if last == condition then return nil end -- the usual case, which needs no substring
  if last ~= condition:sub(1, 21) then return 'CONFLICT ' .. last end
end

-- check_once returns nil if an idempotency key is new, and otherwise the reply. known is its value
-- before this call.
local function check_once(once, known)
  if keys_missing then return 'RECOVERING' end
  local first = known or by_once[once]
  if not first then return nil end
  return 'DUPLICATE ' .. first
end

-- remember stores an idempotency key. It returns nil or the error.
local function remember(once, value)
  if undo then return pcall_redis('SET', once, value).err end
  return pcall_redis('SET', once, value, 'PX', window).err
end

-- Record n of the current append starts at ARGV[starts[n]]. written counts its records that were
-- added, and ids contains their IDs. The tables are reused, because creating tables is slow.
local starts, ids, written = {}, {}, 0

-- append checks an append's preconditions and writes its records. It returns nil on success, and
-- otherwise the reply.
local function append(records, once, known, value, key, condition)
  local reply = once and check_once(once, known) or condition and check(key, condition)
  if reply then return reply end
  for n = 1, records do
    local id = pcall_redis('XADD', live, unpack(ARGV, starts[n] + 3, starts[n + 1] - 1))
    if type(id) ~= 'string' then return id.err end
    ids[n] = id
    written = n
  end
  if once then
    local failure = remember(once, value)
    if failure then return failure end
    by_once[once] = value
  end
end

-- roll_back removes the records of a failed append, which no reader has seen yet. failure is a reply or an error.
local function roll_back(failure)
  if written > 0 then
    if pcall_redis('XDEL', live, unpack(ids, 1, written)) ~= written then return 'PARTIAL' end
    pcall(count_removed, 'own', written)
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
local function note_undo(once)
  local size = #undo
  if not newest then undo[2] = ids[1] end
  if not once then return end
  undo[size + 1] = once
  undo[size + 2] = ''
end

-- The script must not fail after its first write, because the caller would not learn which appends
-- succeeded.
local replies, i, last_key, last_word = {}, 3, 6, #ARGV - 1
while i < last_word do
  local key, condition = nil, nil
  if ARGV[i] == 'IF' then
    key, condition = ARGV[i + 1], ARGV[i + 2]
    i = i + 3
  end
  local value, records = ARGV[i], ARGV[i + 1] + 0
  starts[1] = i + 2
  for n = 1, records do starts[n + 1] = starts[n] + 3 + ARGV[starts[n] + 2] end
  local once, known = nil, nil
  if value ~= '' then
    last_key = last_key + 1
    once, known = KEYS[last_key], marks[last_key - 5]
  end
  written = 0
  local _, failure = pcall(append, records, once, known, value, key, condition)
  if failure then
    replies[#replies + 1] = roll_back(failure)
  else
    replies[#replies + 1] = 'WRITTEN'
    if undo and (once or not newest) then note_undo(once) end
    newest = ids[records]
    if complete then note_keys() end
  end
  i = starts[records + 1]
end
if undo and newest then pcall_redis('XADD', KEYS[5], newest, unpack(undo)) end
if complete and newest and newest ~= cursor then
  pcall(advance, cursor, newest, members)
  -- Only archived streams, which have an epoch, use the cache of last IDs. In other streams a trim
  -- removes records from the log, so the cache could name a record that no longer exists.
  if has_epoch then pcall(cache_last_ids, newest, fields) end
end
return replies
