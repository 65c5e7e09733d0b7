-- Reads a group's pending entries without counting a delivery. It reads the live stream and the
-- catch-up stream atomically, so that it cannot miss an entry that a trim moves between them. It
-- stops after 1 MiB.
--
-- KEYS: live stream, catch-up stream unless only other programs use the group
-- ARGV: group, first ID, last ID, count
-- Reply: for each entry its member, its deliveries, 1 if it is in the catch-up stream, and the entry
local reply, bytes = {}, 0
for i = #KEYS, 1, -1 do
  for _, p in ipairs(redis.call('XPENDING', KEYS[i], ARGV[1], ARGV[2], ARGV[3], ARGV[4]) or {}) do
    local entry = redis.call('XRANGE', KEYS[i], p[1], p[1])[1] or {p[1], {'id', 'gone'}}
    reply[#reply + 1] = {p[2], deliveries_of(p), i - 1, entry}
    for _, word in ipairs(entry[2]) do bytes = bytes + #word end
    if #reply == tonumber(ARGV[4]) or bytes > 1048576 then return reply end
  end
end
return reply
