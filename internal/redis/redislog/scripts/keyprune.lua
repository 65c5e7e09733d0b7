-- Shrinks the key index. It takes a random sample of the index, and removes the members whose records have
-- been trimmed.
--
-- Reply: 1 if the script must be called again, because more than a fifth of the sample was trimmed.

-- include lib/key_index.lua: read_cursor
-- include lib/padded_ids.lua: first_padded_id

local live = KEYS[1]  -- the live stream
local index = KEYS[2] -- the key index

if read_cursor(live, index) == '0-0' then return 0 end
local first, sample, trimmed = first_padded_id(live), redis.call('ZRANDMEMBER', index, '500'), {}
for _, member in ipairs(sample) do
  if member:byte(1) ~= 0 and member:sub(-21) < first then trimmed[#trimmed + 1] = member end
end
if #trimmed > 0 then redis.call('ZREM', index, unpack(trimmed)) end
return #trimmed * 5 > #sample and 1 or 0
