-- Extends the key index by one step, and reads a page of one key's indexed records.
--
-- KEYS: live stream, key index, last IDs
-- ARGV: key, exclusive lower position, inclusive upper position, maximum records, maximum bytes, 1
-- for newest first, and how many records to return in full
-- Reply: the first records as from XRANGE; the index members of the remaining records,
-- concatenated; and the cursor if the index does not cover the range yet, or ''. After the error
-- BEHIND, call again.
redis.pcall('XTRIM', live, 'MINID', '0-1') -- after one write, Redis lets a script continue at maxmemory
local prefix, after, to, room = ARGV[1] .. '\0', ARGV[2], ARGV[3], tonumber(ARGV[5])
local reverse, here = ARGV[6] == '1', tonumber(ARGV[7])
local cursor, complete = update()
local reach = not complete and position(cursor) < to and cursor or ''
local first = first_position(live)
if not first or reverse and reach ~= '' then return {{}, '', reach} end

local low, high = after < first and '[' .. prefix .. first or '(' .. prefix .. after, '[' .. prefix .. to
local members = reverse and redis.call('ZREVRANGEBYLEX', index, high, low, 'LIMIT', '0', ARGV[4])
  or redis.call('ZRANGEBYLEX', index, low, high, 'LIMIT', '0', ARGV[4])
local page, deleted, others = {}, {}, ''
for i, member in ipairs(members) do
  if i > here then
    others = table.concat(members, '', i)
    break
  end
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
if #deleted == 0 then return {page, others, reach} end
redis.call('ZREM', index, unpack(deleted))
return {err = 'BEHIND the index had deleted entries'}
