-- Sets the idle time of entries that a member still owns.
--
-- KEYS: live stream, catch-up stream
-- ARGV: group, member, idle time in ms, deliveries to take back (-1 counts one), IDs
-- Reply: the IDs that the member owns
local owned = {}
for i = 5, #ARGV do
  local id = ARGV[i]
  for _, key in ipairs(KEYS) do
    local p = redis.call('XPENDING', key, ARGV[1], id, id, 1, ARGV[2])[1]
    if p then
      if #redis.call('XRANGE', key, id, id) > 0 then -- XCLAIM drops an entry without a body
        redis.call('XCLAIM', key, ARGV[1], ARGV[2], 0, id, 'IDLE', ARGV[3], 'RETRYCOUNT', math.max(deliveries_of(p) - ARGV[4], 0), 'JUSTID')
      end
      owned[#owned + 1] = id
      break
    end
  end
end
return owned
