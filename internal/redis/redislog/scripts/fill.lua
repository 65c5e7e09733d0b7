-- Checks that the XADD commands that follow in the same transaction may fill a lagging group's catch-up
-- stream.
--
-- Reply: 1 on success, or 0 if another process has changed the group, or the records may have been erased.

-- include lib/catch_up.lua: LAGGING_POSITION
-- include lib/groups.lua: position_of
-- include lib/memory.lua: ignore_memory_limit
-- include lib/streams.lua: last_id

local live = KEYS[1]      -- the live stream
local catch_up = KEYS[2]  -- the group's catch-up stream
local temporary = KEYS[3] -- a Redis key that is otherwise unused
local erasures = KEYS[4]  -- the erasure counter

local group = ARGV[1]             -- the group's name
local newest = ARGV[2]            -- the last ID of the catch-up stream that the caller expects
local expected_erasures = ARGV[3] -- the erasure counter before the records were read, or ''

ignore_memory_limit(live)

local erased = (redis.call('GET', erasures) or '') ~= expected_erasures
local is_lagging = position_of(catch_up, group) and position_of(live, group) == LAGGING_POSITION
if not erased and is_lagging and last_id(catch_up) == newest then return 1 end
-- Renaming the stream turns the following XADD NOMKSTREAM commands into no-ops.
redis.pcall('RENAME', catch_up, temporary)
return 0
