-- Acquires or extends a lease, or releases it if the TTL is 0. The stored value is "<owner> <TTL>".
--
-- KEYS: lease
-- ARGV: owner, TTL in ms
-- Reply: 1 on success, or 0 if another owner holds the lease
local lease, owner, ms = KEYS[1], ARGV[1], ARGV[2]
local value, held = owner .. ' ' .. ms, redis.call('GET', lease)
if held == value then return redis.call('PEXPIRE', lease, ms) end
local holder, holder_ms = (held or ''):match('^(.*) (%d+)$')
if held and holder ~= owner then
  -- If the server's clock has gone back, the lease of a dead holder would last that much longer.
  if holder_ms and redis.call('PTTL', lease) > tonumber(holder_ms) then redis.call('PEXPIRE', lease, holder_ms) end
  return 0
end
redis.call('DEL', lease) -- after one write, Redis lets a script continue at maxmemory
if ms ~= '0' then redis.call('SET', lease, value, 'PX', ms) end
return 1
