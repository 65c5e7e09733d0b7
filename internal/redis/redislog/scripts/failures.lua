-- Maintains a group's failure notes, which store the last error of each record that awaits a retry,
-- and the requests of operators about those records. See failures.go.
--
-- Reply: for 'note', how many of the failed records are not the member's. For 'retry' and 'lease', 0 if the
-- record is not pending. Otherwise 1.

-- include lib/clock.lua: now_ms
-- include lib/deliveries.lua: deliveries_of
-- include lib/leases.lua: write_lease

local live = KEYS[1]           -- the live stream
local catch_up = KEYS[2]       -- the group's catch-up stream
local notes = KEYS[3]          -- the hash of the group's failure notes and retry requests
local signals = KEYS[4]        -- the set of the signals about the notes of all groups
local redrive_queue = KEYS[5]  -- the sorted set of the items in the group's redrive queue
local redrive_bodies = KEYS[6] -- the hash of those items' bodies and attempts, and of their total size

local group = ARGV[1]     -- the group's name
local operation = ARGV[2] -- one of the words below
-- ARGV[3...]: the arguments of the operation, in which a record is its ID followed by its entry ID.
--   'note': the member; then for each record: the record, its backoff in ms or '' to remove its note, and
--     the error text
--   'prune': a text that replaces the error texts, or ''; then the records to check
--   'retry': the record
--   'lease': the record, the Redis key of the lease for writing its dead letter, and the TTL in ms
--   'remove': a token for PendingSignals.Released; then the records to delete from the catch-up stream
--   'release': the record, and a token for PendingSignals.Released

redis.call('HDEL', notes, '') -- after one write, Redis lets a script continue at maxmemory
local now, streams = now_ms(), {live, catch_up}

-- redrive_of returns the attempts of a record in the redrive queue, or nil if the queue lacks it.
local function redrive_of(id)
  local item = redis.call('ZRANGEBYLEX', redrive_queue, '[' .. id, '(' .. id .. '~', 'LIMIT', 0, 1)[1]
  return item and tonumber(redis.call('HGET', redrive_bodies, item .. ':attempts') or 0)
end

-- attempts_of returns the attempts of an unfinished record, and its member if it is a pending entry.
local function attempts_of(id, entry)
  for _, stream in ipairs(streams) do
    local rows = redis.pcall('XPENDING', stream, group, entry, entry, 1)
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
local function note_failure(member, id, entry, backoff, text)
  local attempts, owner = attempts_of(id, entry)
  if not attempts or owner and owner ~= member then return false end
  -- An operator's retry request cancels the backoff only for attempts that began before the
  -- request.
  if tonumber(redis.call('HGET', notes, id .. ':retry') or -1) >= attempts then
    backoff = 0
  else
    remove_request(id)
  end
  write_note(id, now, now + backoff, text)
  return true
end

local function release(id, entry)
  for _, stream in ipairs(streams) do redis.pcall('XACK', stream, group, entry) end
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
if operation == 'note' then
  local member = ARGV[3]
  reply = 0
  for i = 4, #ARGV, 4 do
    local id, entry, backoff, text = unpack(ARGV, i, i + 3)
    if backoff == '' then
      remove_note(id)
    else
      local is_owned = note_failure(member, id, entry, tonumber(backoff), text)
      if not is_owned then reply = reply + 1 end
    end
  end
elseif operation == 'prune' then
  local replacement = ARGV[3]
  for i = 4, #ARGV, 2 do
    local id, entry = ARGV[i], ARGV[i + 1]
    if not attempts_of(id, entry) then
      remove_note(id)
    elseif replacement ~= '' then
      local failed, next_try = read_note(id)
      if failed then write_note(id, failed, next_try, replacement) end
    end
  end
elseif operation == 'retry' then
  local id, entry = unpack(ARGV, 3)
  local attempts = attempts_of(id, entry)
  if not attempts then return 0 end
  redis.call('HSET', notes, id .. ':retry', attempts)
  redis.call('SADD', signals, group .. ':retry:' .. id)
  local failed, next_try, text = read_note(id)
  if failed then write_note(id, failed, math.min(now, tonumber(next_try)), text) end
elseif operation == 'lease' then
  local id, entry, lease, ttl = unpack(ARGV, 3)
  if not attempts_of(id, entry) then return 0 end
  write_lease(lease, group, ttl)
  return 1
elseif operation == 'remove' then
  local token = ARGV[3]
  for i = 4, #ARGV, 2 do
    local id, entry = ARGV[i], ARGV[i + 1]
    release(id, entry)
    redis.call('XDEL', catch_up, entry)
  end
  signal_release(token)
else
  local id, entry, token = unpack(ARGV, 3)
  release(id, entry)
  signal_release(token)
end
redis.call(redis.call('EXISTS', notes) == 1 and 'SADD' or 'SREM', signals, group .. ':failures')
return reply
