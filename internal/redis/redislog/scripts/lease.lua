-- Acquires, extends or releases a lease.
--
-- Reply: 1 on success, or 0 if another owner holds the lease.

-- include lib/leases.lua: parse_lease, write_lease

local lease = KEYS[1] -- the lease

local owner = ARGV[1] -- the token of the caller
local ttl = ARGV[2]   -- the TTL in ms, or 0 to release the lease

local value = redis.call('GET', lease)
local holder, holder_ttl = parse_lease(value)
if holder == owner and holder_ttl == ttl then return redis.call('PEXPIRE', lease, ttl) end
if value and holder ~= owner then
  -- If the server's clock has gone back, the lease of a dead holder would last that much longer.
  if holder_ttl and redis.call('PTTL', lease) > tonumber(holder_ttl) then redis.call('PEXPIRE', lease, holder_ttl) end
  return 0
end
redis.call('DEL', lease) -- after one write, Redis lets a script continue at maxmemory
if ttl ~= '0' then write_lease(lease, owner, ttl) end
return 1
