-- Increments the erasure counter. Scripts that copy archived records into Redis check the counter,
-- and reject records that were read before the erasure.
--
-- Reply: the new count.

-- include lib/memory.lua: ignore_memory_limit

local live = KEYS[1]     -- the live stream
local erasures = KEYS[2] -- the erasure counter

ignore_memory_limit(live)
return redis.call('INCR', erasures)
