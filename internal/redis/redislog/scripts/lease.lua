-- Takes or extends a lease; a time of 0 releases it. Its value is the owner, a space, and that time.
--
-- KEYS: lease
-- ARGV: owner, ms until it ends
-- Reply: 1 if the lease is the owner's now, or was released
local lease, owner, ms = KEYS[1], ARGV[1], ARGV[2]
local value, held = owner .. ' ' .. ms, redis.call('GET', lease)
if held == value then return redis.call('PEXPIRE', lease, ms) end
local holder, holder_ms = (held or ''):match('^(.*) (%d+)$')
if held and holder ~= owner then
  -- If the server's clock has gone back, the lease of a dead holder would last that much longer.
  if holder_ms and redis.call('PTTL', lease) > tonumber(holder_ms) then redis.call('PEXPIRE', lease, holder_ms) end
  return 0
end
redis.call('DEL', lease) -- after this write the next one works at the memory limit, too
if ms ~= '0' then redis.call('SET', lease, value, 'PX', ms) end
return 1
