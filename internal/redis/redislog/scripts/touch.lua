-- Sets the idle time of entries that a member still owns.
--
-- Reply: the IDs that the member owns.

-- include lib/deliveries.lua: deliveries_of

local live = KEYS[1]     -- the live stream
local catch_up = KEYS[2] -- the group's catch-up stream

local group = ARGV[1]                -- the group's name
local member = ARGV[2]               -- the member's name
local idle = ARGV[3]                 -- the new idle time in ms
local taken_back = tonumber(ARGV[4]) -- the number to subtract from each delivery count, so -1 counts a delivery
-- ARGV[5...]: the entry IDs

local owned, streams = {}, {live, catch_up}
for i = 5, #ARGV do
  local id = ARGV[i]
  for _, key in ipairs(streams) do
    local p = redis.call('XPENDING', key, group, id, id, 1, member)[1]
    if p then
      if #redis.call('XRANGE', key, id, id) > 0 then -- XCLAIM drops an entry without a body
        local deliveries = math.max(deliveries_of(p) - taken_back, 0)
        redis.call('XCLAIM', key, group, member, 0, id, 'IDLE', idle, 'RETRYCOUNT', deliveries, 'JUSTID')
      end
      owned[#owned + 1] = id
      break
    end
  end
end
return owned
