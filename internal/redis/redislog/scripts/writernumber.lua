-- Takes a writer number for a process, or renews the one that it has.
--
-- KEYS[1]  sorted set: number -> last Unix millisecond that may be minted under it
-- ARGV[1]  how many numbers there are
-- ARGV[2]  for how many milliseconds from now the number is taken
-- ARGV[3]  the number that the process has, '' for none
-- ARGV[4]  its last millisecond, as the process knows it; '' for a number that was set
--          by hand, which is taken even if another process has it
--
-- Returns the number, its last millisecond, and that of its former holder: the process
-- must mint above it. Returns false if all numbers are taken.
--
-- This reserves ids, not time: a process that was stopped for an hour can still send
-- the ids that it has minted, because no other process can have minted them.
local set, count = KEYS[1], tonumber(ARGV[1])
redis.call('ZREM', set, '') -- changes nothing; after a write the next ones work at the memory limit, too
local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
local last = string.format('%.0f', now + ARGV[2])

if ARGV[3] ~= '' then
  local score = redis.call('ZSCORE', set, ARGV[3])
  if ARGV[4] == '' or score and tonumber(score) == tonumber(ARGV[4]) then
    redis.call('ZADD', set, last, ARGV[3])
    return {ARGV[3], last, '0'}
  end
end

if redis.call('ZCARD', set) < count then
  for first = 0, count - 1, 128 do
    local members = {}
    for n = first, math.min(first + 128, count) - 1 do
      table.insert(members, 0)
      table.insert(members, n)
    end
    redis.call('ZADD', set, 'NX', unpack(members))
  end
end
local free = redis.call('ZRANGE', set, 0, 0, 'WITHSCORES')
if tonumber(free[2]) >= now then
  return false
end
redis.call('ZADD', set, last, free[1])
return {free[1], last, string.format('%.0f', tonumber(free[2]))}
