-- Removes a consumer from a group, after transferring its pending entries to a successor.
--
-- Reply: the number of moved entries; 1 if the script must be called again, or 0; and a number above 0 if
-- entries are still pending, in which case the member remains.

local live = KEYS[1]     -- the live stream
local catch_up = KEYS[2] -- the group's catch-up stream

local group = ARGV[1]     -- the group's name
local member = ARGV[2]    -- the member's name
local successor = ARGV[3] -- the member that receives the entries, or '' for none
local min_idle = ARGV[4]  -- the ms for which an entry must have been idle, so that a working member keeps it

local moved, left = 0, 0
for _, key in ipairs({live, catch_up}) do
  if redis.call('EXISTS', key) == 1 or key == live then
    if successor ~= '' then
      for _, p in ipairs(redis.call('XPENDING', key, group, 'IDLE', min_idle, '-', '+', 200, member)) do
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
for _, key in ipairs({live, catch_up}) do redis.pcall('XGROUP', 'DELCONSUMER', key, group, member) end
return {moved, 0, 0}
