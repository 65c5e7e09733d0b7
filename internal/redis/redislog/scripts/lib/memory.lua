-- Lets a script write although Redis is at its memory limit.

-- ignore_memory_limit makes a write that changes nothing, because Redis stops enforcing maxmemory for a
-- script after its first write. The stream need not exist.
local function ignore_memory_limit(stream) redis.pcall('XTRIM', stream, 'MINID', '0-1') end
