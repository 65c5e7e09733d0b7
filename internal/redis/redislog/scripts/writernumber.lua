-- Leases a writer number to a process, or renews its lease. The lease covers a range of IDs rather than a
-- period of time. A process that stalls can therefore still send the IDs that it generated earlier.
--
-- Reply: the number, the end of the new lease, and the end of the previous holder's lease, above which new
-- IDs must lie. The reply is nil if all numbers are leased.

-- include lib/clock.lua: now_ms

local writers = KEYS[1] -- the sorted set that maps each number to the last Unix millisecond of its lease

local highest = tonumber(ARGV[1]) -- the highest number
local ttl = tonumber(ARGV[2])     -- the TTL in ms
local number = ARGV[3]            -- the process's current number, or ''
local held_until = ARGV[4]        -- the end of its lease, or '' to take the number even from another process

redis.call('ZREM', writers, '') -- after one write, Redis lets a script continue at maxmemory
local now = now_ms()
local last = string.format('%.0f', now + ttl)

if number ~= '' then
  local score = redis.call('ZSCORE', writers, number)
  if held_until == '' or score and tonumber(score) == tonumber(held_until) then
    redis.call('ZADD', writers, last, number)
    return {number, last, '0'}
  end
end

if redis.call('ZCARD', writers) < highest then
  for first = 1, highest, 128 do
    local members = {}
    for n = first, math.min(first + 127, highest) do
      table.insert(members, 0)
      table.insert(members, n)
    end
    redis.call('ZADD', writers, 'NX', unpack(members))
  end
end
local free = redis.call('ZRANGE', writers, 0, 0, 'WITHSCORES')
if tonumber(free[2]) >= now then
  return false
end
redis.call('ZADD', writers, last, free[1])
return {free[1], last, string.format('%.0f', tonumber(free[2]))}
