-- Maintains a group's failure notes, which store the last error of each record that awaits a retry,
-- and the requests of operators about those records. See failures.go.
--
-- KEYS: live stream, catch-up stream, hash of the notes, set of the signals about them, redrive queue, its bodies
-- ARGV: group, and one of
--   'note', member, then for each record: id, entry ID, pause in ms or '' to remove its note, error text
--                                        Reply: how many of the failed records are not the member's
--   'prune', a text that replaces the error texts or '', then for each record: id, entry ID
--   'retry', id, entry ID                Reply: 0 if the record is not pending
--   'release', id, entry ID, a token
--   'remove', a token, then for each record to delete from the catch-up stream: id, entry ID
--   'lease', id, entry ID, the Redis key of a lease, its length in ms
--                                        Reply: 0 if the record is not pending
local notes, signals, group, op = KEYS[3], KEYS[4], ARGV[1], ARGV[2]
redis.call('HDEL', notes, '') -- after one write, Redis lets a script continue at maxmemory
local time = redis.call('TIME')
local now = tonumber(time[1]) * 1000 + math.floor(tonumber(time[2]) / 1000)

-- redrive_of returns the attempts of a record in the redrive queue, or nil if the queue lacks it.
local function redrive_of(id)
  local item = redis.call('ZRANGEBYLEX', KEYS[5], '[' .. id, '(' .. id .. '~', 'LIMIT', 0, 1)[1]
  return item and tonumber(redis.call('HGET', KEYS[6], item .. ':attempts') or 0)
end

-- pending_of returns the attempts of an unfinished record, and its member if it is a pending entry.
local function pending_of(id, entry)
  for i = 1, 2 do
    local rows = redis.pcall('XPENDING', KEYS[i], group, entry, entry, 1)
    if type(rows) == 'table' and rows[1] then return deliveries_of(rows[1]), rows[1][2] end
  end
  return redrive_of(id)
end

local function read_note(id) return (redis.call('HGET', notes, id) or ''):match('^(%d+) (%d+) (.*)$') end

local function write_note(id, failed, next_try, text)
  redis.call('HSET', notes, id, string.format('%.0f %.0f ', tonumber(failed), tonumber(next_try)) .. text)
end

local function remove_request(id)
  redis.call('HDEL', notes, id .. ':retry')
  redis.call('SREM', signals, group .. ':retry:' .. id)
end

local function remove_note(id)
  redis.call('HDEL', notes, id)
  remove_request(id)
end

-- note_failure returns false if the record is not the member's.
local function note_failure(member, id, entry, pause, text)
  local attempts, owner = pending_of(id, entry)
  if not attempts or owner and owner ~= member then return false end
  -- An operator's retry request cancels the backoff only for attempts that began before the
  -- request.
  if tonumber(redis.call('HGET', notes, id .. ':retry') or -1) >= attempts then
    pause = 0
  else
    remove_request(id)
  end
  write_note(id, now, now + pause, text)
  return true
end

local function release(id, entry)
  for i = 1, 2 do redis.pcall('XACK', KEYS[i], group, entry) end
  remove_note(id)
end

-- signal_release makes the group's consumers check which records they still own.
local function signal_release(token)
  local prefix = group .. ':released:'
  for _, signal in ipairs(redis.call('SMEMBERS', signals)) do
    if signal:sub(1, #prefix) == prefix then redis.call('SREM', signals, signal) end
  end
  redis.call('SADD', signals, prefix .. token)
end

local reply = 1
if op == 'note' then
  reply = 0
  for i = 4, #ARGV, 4 do
    if ARGV[i + 2] == '' then
      remove_note(ARGV[i])
    elseif not note_failure(ARGV[3], ARGV[i], ARGV[i + 1], tonumber(ARGV[i + 2]), ARGV[i + 3]) then
      reply = reply + 1
    end
  end
elseif op == 'prune' then
  for i = 4, #ARGV, 2 do
    if not pending_of(ARGV[i], ARGV[i + 1]) then
      remove_note(ARGV[i])
    elseif ARGV[3] ~= '' then
      local failed, next_try = read_note(ARGV[i])
      if failed then write_note(ARGV[i], failed, next_try, ARGV[3]) end
    end
  end
elseif op == 'retry' then
  local id = ARGV[3]
  local attempts = pending_of(id, ARGV[4])
  if not attempts then return 0 end
  redis.call('HSET', notes, id .. ':retry', attempts)
  redis.call('SADD', signals, group .. ':retry:' .. id)
  local failed, next_try, text = read_note(id)
  if failed then write_note(id, failed, math.min(now, tonumber(next_try)), text) end
elseif op == 'lease' then
  if not pending_of(ARGV[3], ARGV[4]) then return 0 end
  redis.call('SET', ARGV[5], group .. ' ' .. ARGV[6], 'PX', ARGV[6])
  return 1
elseif op == 'remove' then
  for i = 4, #ARGV, 2 do
    release(ARGV[i], ARGV[i + 1])
    redis.call('XDEL', KEYS[2], ARGV[i + 1])
  end
  signal_release(ARGV[3])
else
  release(ARGV[3], ARGV[4])
  signal_release(ARGV[5])
end
redis.call(redis.call('EXISTS', notes) == 1 and 'SADD' or 'SREM', signals, group .. ':failures')
return reply
