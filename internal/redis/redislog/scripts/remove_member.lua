-- Removes a consumer from a group, after transferring its pending entries to a successor.
--
-- KEYS: live stream, catch-up stream
-- ARGV: group, member, successor ('' for none), how many ms an entry must have been idle to be
-- moved; so a member at work keeps its entries, and is not removed
-- Reply: entries moved; 1 if it must be called again; entries that are still pending
local group, member, successor, idle = ARGV[1], ARGV[2], ARGV[3], ARGV[4]
local moved, left = 0, 0
for _, key in ipairs(KEYS) do
  if redis.call('EXISTS', key) == 1 or key == KEYS[1] then
    if successor ~= '' then
      for _, p in ipairs(redis.call('XPENDING', key, group, 'IDLE', idle, '-', '+', 200, member)) do
        if #redis.call('XRANGE', key, p[1], p[1]) > 0 then -- XCLAIM drops an entry without a body
          redis.call('XCLAIM', key, group, successor, 0, p[1], 'IDLE', p[3], 'JUSTID')
          moved = moved + 1
        end
      end
    end
    left = left + #redis.call('XPENDING', key, group, '-', '+', 1, member)
  end
end
if left > 0 then return {moved, moved > 0 and 1 or 0, left} end
for _, key in ipairs(KEYS) do redis.pcall('XGROUP', 'DELCONSUMER', key, group, member) end
return {moved, 0, 0}
