-- Leases a writer number to a process, or renews its lease.
--
-- KEYS: a sorted set that maps each number to the last Unix millisecond of its lease
-- ARGV: the highest number; the TTL in ms; the process's current number or ''; the end of its
-- lease, or '' for a configured number, which is taken even from another process
-- Reply: the number, the end of the new lease, and the end of the previous holder's lease, above
-- which new IDs must lie. The reply is false if all numbers are leased.
--
-- The lease covers a range of IDs rather than a period of time. A process that stalls can therefore
-- still send the IDs that it generated earlier.
local set, count = KEYS[1], tonumber(ARGV[1])
redis.call('ZREM', set, '') -- after one write, Redis lets a script continue at maxmemory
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
  for first = 1, count, 128 do
    local members = {}
    for n = first, math.min(first + 127, count) do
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
