-- Counts the first entries of a range without sending them. It changes nothing.
--
-- Reply: the count, the first and the last ID, and 1 if a limit was reached. The count is 0 if a trim may
-- have removed the beginning of the range.

local live = KEYS[1] -- the live stream

local after = ARGV[1]                 -- the entry ID after which to count
local to = ARGV[2]                    -- the last entry ID to count
local max_entries = tonumber(ARGV[3]) -- the count at which to stop
local max_bytes = tonumber(ARGV[4])   -- the size at which to stop

local n, bytes, first, last = 0, 0, nil, after
local more = #redis.call('XRANGE', live, '-', last, 'COUNT', 1) > 0
while more and n < max_entries and bytes < max_bytes do
  -- Read few entries at a time, because each can be a megabyte.
  local entries = redis.call('XRANGE', live, '(' .. last, to, 'COUNT', 20)
  for _, entry in ipairs(entries) do
    first, last = first or entry[1], entry[1]
    for _, text in ipairs(entry[2]) do
      bytes = bytes + #text
    end
  end
  n, more = n + #entries, #entries == 20
end
return {n, first or last, last, more and 1 or 0}
