-- Reads new entries for a delayed group like XREADGROUP, but only those that are due. An entry is
-- due when the time in its ID plus the delay has passed on the Redis clock.
--
-- Reply: the reply of XREADGROUP; the ms until the next unread entry is due, or '' if none exists; and the
-- positions of the group in the live stream and in the catch-up stream.

-- include lib/clock.lua: now_ms
-- include lib/xinfo.lua: to_map

local live = KEYS[1]     -- the live stream
local catch_up = KEYS[2] -- the group's catch-up stream

local group = ARGV[1]           -- the group's name
local member = ARGV[2]          -- the member's name
local delay = tonumber(ARGV[3]) -- the group's delay in ms
local count = tonumber(ARGV[4]) -- the most entries to read, which may be 0

local function position_in(key)
  for _, g in ipairs(redis.call('EXISTS', key) == 1 and redis.call('XINFO', 'GROUPS', key) or {}) do
    local fields = to_map(g)
    if fields.name == group then return fields['last-delivered-id'] end
  end
end

local positions = {position_in(live) or false, position_in(catch_up) or false}
if not (positions[1] and positions[2]) then return {err = 'NOGROUP there is no group ' .. group} end

local due_through = now_ms() - delay
local due_id = string.format('%.0f', math.max(due_through, 0))

local read, wait = {}, ''
for i = 2, 1, -1 do -- the entries of the catch-up stream are older
  local key = i == 2 and catch_up or live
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
