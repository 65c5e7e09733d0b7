-- Stores the delay of a group.
--
-- Reply: 1 if the set has changed, or 0.

-- include lib/delays.lua: store_delay, stored_delay

local delays = KEYS[1] -- the set of group delays

local group = ARGV[1]          -- the group's name
local delay = ARGV[2]          -- the delay in ms
local replace = ARGV[3] == '1' -- whether to replace a stored delay

if not replace and stored_delay(delays, group) then return 0 end
return store_delay(delays, group, delay) and 1 or 0
