-- Reads a page of the records of one key.
--
-- KEYS: live stream, index
-- ARGV: key, exclusive lower and inclusive upper position, number of records, bytes of a full page,
-- 1 for newest first
-- Reply: that of XRANGE, or the error BEHIND if it must be called again
redis.pcall('XTRIM', live, 'MINID', '0-1') -- lets the script write at the memory limit
local prefix, after, to, room = ARGV[1] .. '\0', ARGV[2], ARGV[3], tonumber(ARGV[5])
local cursor, complete = update()
if not complete and position(cursor) < to then return {err = 'BEHIND the index lacks entries'} end
local first = first_position(live)
if not first then return {} end

local low, high = after < first and '[' .. prefix .. first or '(' .. prefix .. after, '[' .. prefix .. to
local members = ARGV[6] == '1' and redis.call('ZREVRANGEBYLEX', index, high, low, 'LIMIT', '0', ARGV[4])
  or redis.call('ZRANGEBYLEX', index, low, high, 'LIMIT', '0', ARGV[4])
local page, deleted = {}, {}
for _, member in ipairs(members) do
  local id = member:sub(-21)
  local entry = redis.call('XRANGE', live, id, id, 'COUNT', '1')[1]
  if entry then
    page[#page + 1] = entry
    local _, size = key_and_size(entry[2])
    room = room - size + 16 -- the id field does not count
    if room <= 0 and #page > 1 then break end
  else
    deleted[#deleted + 1] = member
  end
end
if #deleted == 0 then return page end
redis.call('ZREM', index, unpack(deleted))
return {err = 'BEHIND the index had deleted entries'}
