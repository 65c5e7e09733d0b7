-- Deletes a group with everything that belongs to it.
--
-- Reply: unused.

-- include lib/delays.lua: store_delay

local live = KEYS[1]           -- the live stream
local catch_up = KEYS[2]       -- the group's catch-up stream
local group_start = KEYS[3]    -- the group's start position, if it was created at '$'
local paused = KEYS[4]         -- the set of paused groups
local redrive_queue = KEYS[5]  -- the sorted set of the items in the group's redrive queue
local redrive_bodies = KEYS[6] -- the hash of those items' bodies and attempts, and of their total size
local redrive_groups = KEYS[7] -- the set of groups whose redrive queue has items
local redrive_lease = KEYS[8]  -- the lease of the member that handles the redrive queue
local missed = KEYS[9]         -- the range of records that the group has missed
local delays = KEYS[10]        -- the set of group delays

local group = ARGV[1]           -- the group's name
local redrive_element = ARGV[2] -- the group's element in redrive_groups

redis.pcall('XGROUP', 'DESTROY', live, group) -- fails if the stream does not exist
redis.call('DEL', catch_up, group_start, redrive_queue, redrive_bodies, redrive_lease, missed)
redis.call('SREM', redrive_groups, redrive_element)
store_delay(delays, group, nil)
return redis.call('SREM', paused, group)
