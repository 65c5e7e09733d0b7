-- Runs several atomic appends. Each of them writes all of its records or none.
--
-- KEYS: live stream, index, trimmed mark, void mark of this connection, the idempotency keys in order
-- ARGV: position of the newest id when the connection was made; then for each append:
--   its key ('' for the stream), its condition, ms to keep its idempotency key ('' if it has none),
--   the number of its records; then for each record: its key, the number of words, the words of XADD.
--   A condition is '', or the expected position. After VERIFY two more follow: that of the reply,
--   and the last one of the key, as read from the whole log since.
-- Reply: for each append 'WRITTEN', 'DUPLICATE id', 'CONFLICT id', 'VERIFY id', 'BEHIND', or an
-- error of the server, as a string
local call, pcall_redis, ARGV = redis.call, redis.pcall, ARGV
local marks = call('MGET', unpack(KEYS, 4))
if marks[1] then return {err = 'VOID the connection was given up'} end

-- Above floor, Redis has every record of the log, and top is the newest position. The first
-- condition reads both. cursor and complete are the results of update.
local floor, top, cursor, complete
-- What this call has written: the newest id, members for the index, ids by key and by idempotency key.
local newest, members, by_key, by_once = nil, {}, {}, {}

local function later(a, b) return b and a < b and b or a end

local function read_ends()
  local entry = call('XREVRANGE', live, '+', '-', 'COUNT', '1')[1]
  local id = entry and entry[1] or '0-0'
  local info = not entry and call('EXISTS', live) == 1 and call('XINFO', 'STREAM', live) or {}
  for i = 1, #info, 2 do
    if info[i] == 'last-generated-id' and info[i + 1] ~= '' then id = info[i + 1] end
  end
  floor = later(later(first_position(live) or position(id), ARGV[1]), first_position(KEYS[3]))
  top = later(floor, position(id))
end

-- check returns nil if a condition holds, and otherwise the reply.
local function check(key, condition)
  if not floor then read_ends() end
  local last
  if key == '' then
    last = newest and position(newest) or top
  else
    if not cursor then cursor, complete = update() end
    if not complete then return 'BEHIND' end
    last = by_key[key] or (call('ZREVRANGEBYLEX', index, '(' .. key .. '\1', '(' .. key .. '\0', 'LIMIT', '0', '1')[1] or ''):sub(-21)
  end
  if last <= floor then -- a later record may be in the archive only
    local verified = condition:sub(22, 42)
    if verified < floor or top < verified then return 'VERIFY ' .. top end
    last = condition:sub(43)
  end
  if last ~= condition:sub(1, 21) then return 'CONFLICT ' .. last end
end

-- append writes the record at ARGV[i], or returns the error.
local function append(i, last_word)
  local id = pcall_redis('XADD', live, unpack(ARGV, i + 2, last_word))
  if type(id) ~= 'string' then return id.err end
  local key = ARGV[i]
  if complete and key ~= '' then
    by_key[key] = position(id)
    members[#members + 1], members[#members + 2] = '0', key .. '\0' .. by_key[key]
  end
  newest = id
end

-- No error may end the loop: it would hide the appends that are written.
local replies, i, n_once = {}, 2, 0
while ARGV[i] do
  local key, condition, window, records = unpack(ARGV, i, i + 3)
  local once, reply
  if window ~= '' then
    n_once = n_once + 1
    once = KEYS[4 + n_once]
    local first = marks[1 + n_once] or by_once[once]
    if first then
      pcall_redis('SET', once, first, 'XX', 'KEEPTTL') -- a write, so that a WAIT covers the first append
      reply = 'DUPLICATE ' .. first
    end
  end
  if not reply and condition ~= '' then
    local _, result = pcall(check, key, condition)
    reply = type(result) == 'table' and result.err or result
  end
  i = i + 4
  for _ = 1, tonumber(records) do
    local last_word = i + 1 + ARGV[i + 1]
    reply = reply or append(i, last_word) -- only the first one can fail
    i = last_word + 1
  end
  if once and not reply then
    by_once[once] = newest
    pcall_redis('SET', once, newest, 'PX', window)
  end
  replies[#replies + 1] = reply or 'WRITTEN'
end
if complete and newest and newest ~= cursor then advance(pcall_redis, cursor, newest, members) end
return replies
