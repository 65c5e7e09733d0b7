-- Makes the atomic appends of a lost connection fail if they still arrive.
--
-- Reply: unused.

-- include lib/memory.lua: ignore_memory_limit

local live = KEYS[1]  -- the live stream
local fence = KEYS[2] -- that connection's fence, which atomic.lua checks

ignore_memory_limit(live)
return redis.call('SET', fence, '1', 'EX', '3600')
