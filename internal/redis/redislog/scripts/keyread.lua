-- Extends the key index by one step, and reads a page of one key's indexed records.
--
-- Reply: the first records as from XRANGE; the index members of the remaining records, concatenated; and
-- the cursor if the index does not cover the range yet, or ''. After the error BEHIND, call again.

-- include lib/key_index.lua: key_and_size, update_index
-- include lib/memory.lua: ignore_memory_limit
-- include lib/padded_ids.lua: first_padded_id, padded_id

local live = KEYS[1]     -- the live stream
local index = KEYS[2]    -- the key index
local last_ids = KEYS[3] -- the cache of last IDs

local key = ARGV[1]                 -- the record key
local after = ARGV[2]               -- the exclusive lower bound, as a padded ID
local to = ARGV[3]                  -- the inclusive upper bound, as a padded ID
local limit = ARGV[4]               -- the most records in the page
local max_bytes = tonumber(ARGV[5]) -- the size at which the page ends
local reverse = ARGV[6] == '1'      -- whether the newest record comes first
local in_full = tonumber(ARGV[7])   -- how many records to return with their bodies

ignore_memory_limit(live)

local cursor, complete = update_index(live, index, last_ids)
local reach = not complete and padded_id(cursor) < to and cursor or ''
local first = first_padded_id(live)
if not first or reverse and reach ~= '' then return {{}, '', reach} end

local prefix, room = key .. '\0', max_bytes
local low, high = after < first and '[' .. prefix .. first or '(' .. prefix .. after, '[' .. prefix .. to
local members = reverse and redis.call('ZREVRANGEBYLEX', index, high, low, 'LIMIT', '0', limit)
  or redis.call('ZRANGEBYLEX', index, low, high, 'LIMIT', '0', limit)
local page, deleted, others = {}, {}, ''
for i, member in ipairs(members) do
  if i > in_full then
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
