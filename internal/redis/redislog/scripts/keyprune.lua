-- Shrinks the key index (see keyindex.lua). It takes a random sample of the index, and removes the
-- elements whose records have been trimmed.
--
-- KEYS: live stream, key index, last IDs
-- Reply: 1 if it must be called again, because more than a fifth of the sample was trimmed
if read_cursor() == '0-0' then return 0 end
local first, sample, trimmed = first_position(live), redis.call('ZRANDMEMBER', index, '500'), {}
for _, member in ipairs(sample) do
  if member:byte(1) ~= 0 and member:sub(-21) < first then trimmed[#trimmed + 1] = member end
end
if #trimmed > 0 then redis.call('ZREM', index, unpack(trimmed)) end
return #trimmed * 5 > #sample and 1 or 0
