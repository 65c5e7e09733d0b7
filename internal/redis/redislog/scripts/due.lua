-- Reads new entries for a delayed group like XREADGROUP, but only those that are due. An entry is
-- due when the time in its ID plus the delay has passed on the Redis clock.
--
-- KEYS: live stream, catch-up stream
-- ARGV: group, member, the delay in ms, count. A count of 0 reads nothing.
-- Reply: the reply of XREADGROUP; the ms until the next unread entry is due, or '' if none exists;
-- the positions of the group in the live stream and in the catch-up stream
local group, member, delay, count = ARGV[1], ARGV[2], tonumber(ARGV[3]), tonumber(ARGV[4])

local function position_in(key)
  for _, g in ipairs(redis.call('EXISTS', key) == 1 and redis.call('XINFO', 'GROUPS', key) or {}) do
    local fields = {}
    for i = 1, #g, 2 do fields[g[i]] = g[i + 1] end
    if fields.name == group then return fields['last-delivered-id'] end
  end
end

local positions = {position_in(KEYS[1]) or false, position_in(KEYS[2]) or false}
if not (positions[1] and positions[2]) then return {err = 'NOGROUP there is no group ' .. group} end

local time = redis.call('TIME')
local due_through = tonumber(time[1]) * 1000 + math.floor(tonumber(time[2]) / 1000) - delay
local due_id = string.format('%.0f', math.max(due_through, 0))

local read, wait = {}, ''
for i = 2, 1, -1 do -- the entries of the catch-up stream are older
  local key = KEYS[i]
  local due = count > 0 and redis.call('XRANGE', key, '(' .. positions[i], due_id, 'COUNT', count) or {}
  if #due > 0 then
    read = redis.call('XREADGROUP', 'GROUP', group, member, 'COUNT', #due, 'STREAMS', key, '>')
    local delivered = read[1][2] -- the in-process Redis delivers fewer entries than COUNT if they are large
    positions[i] = delivered[#delivered][1]
  end
  local unread = redis.call('XRANGE', key, '(' .. positions[i], '+', 'COUNT', 1)[1]
  if unread then wait = string.format('%.0f', math.max(tonumber(unread[1]:match('%d+')) - due_through, 0)) end
  if unread or #due > 0 then break end
end
return {read, wait, positions[1], positions[2]}
