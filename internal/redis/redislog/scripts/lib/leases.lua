-- Stores a lease as the string "<owner> <TTL in ms>", which expires with the lease.

-- parse_lease returns the owner and the TTL in a reply of GET, or nil.
local function parse_lease(value) return (value or ''):match('^(.*) (%d+)$') end

local function write_lease(lease, owner, ttl) redis.call('SET', lease, owner .. ' ' .. ttl, 'PX', ttl) end
