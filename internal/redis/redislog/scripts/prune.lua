-- Removes from a catch-up stream the entries that its group has acknowledged.
--
-- Reply: unused.

-- include lib/catch_up.lua: remove_finished
-- include lib/memory.lua: ignore_memory_limit

local live = KEYS[1]     -- the live stream
local catch_up = KEYS[2] -- the group's catch-up stream

local group = ARGV[1] -- the group's name

ignore_memory_limit(live)

remove_finished(catch_up, group)
return 1
