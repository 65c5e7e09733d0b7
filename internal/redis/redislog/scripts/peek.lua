-- Reads a group's pending entries without counting a delivery. It reads the live stream and the
-- catch-up stream atomically, so that it cannot miss an entry that a trim moves between them. It
-- stops after 1 MiB.
--
-- Reply: for each entry, a list of its member, its deliveries, 1 if it is in the catch-up stream, and the
-- entry.

-- include lib/deliveries.lua: deliveries_of

local live = KEYS[1]     -- the live stream
local catch_up = KEYS[2] -- the group's catch-up stream, omitted if only other programs use the group

local group = ARGV[1] -- the group's name
local first = ARGV[2] -- the first entry ID
local last = ARGV[3]  -- the last entry ID
local count = ARGV[4] -- the most entries to read

local reply, bytes = {}, 0
for _, stream in ipairs(catch_up and {catch_up, live} or {live}) do
  for _, p in ipairs(redis.call('XPENDING', stream, group, first, last, count) or {}) do
    local entry = redis.call('XRANGE', stream, p[1], p[1])[1] or {p[1], {'id', 'gone'}}
    reply[#reply + 1] = {p[2], deliveries_of(p), stream == catch_up and 1 or 0, entry}
    for _, word in ipairs(entry[2]) do bytes = bytes + #word end
    if #reply == tonumber(count) or bytes > 1048576 then return reply end
  end
end
return reply
