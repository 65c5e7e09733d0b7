-- Counts the first entries of a range without sending them. It changes nothing.
--
-- KEYS: the stream
-- ARGV: the entry ID after which to count, the last one to count, a number of entries, and of bytes
-- Reply: the count, the first and the last ID, and 1 if one of the two numbers was reached. The count
-- is 0 if a trim may have removed the beginning of the range.
local n, bytes, first, last = 0, 0, nil, ARGV[1]
local more = #redis.call('XRANGE', KEYS[1], '-', last, 'COUNT', 1) > 0
while more and n < tonumber(ARGV[3]) and bytes < tonumber(ARGV[4]) do
  -- Read few entries at a time, because each can be a megabyte.
  local entries = redis.call('XRANGE', KEYS[1], '(' .. last, ARGV[2], 'COUNT', 20)
  for _, entry in ipairs(entries) do
    first, last = first or entry[1], entry[1]
    for _, text in ipairs(entry[2]) do
      bytes = bytes + #text
    end
  end
  n, more = n + #entries, #entries == 20
end
return {n, first or last, last, more and 1 or 0}
