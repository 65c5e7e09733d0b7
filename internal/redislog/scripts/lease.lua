-- Takes or extends a lease; a time of 0 releases it.
--
-- KEYS: lease
-- ARGV: owner, ms until it ends
-- Reply: 1 if the lease is the owner's now, or was released
local lease, owner, ms = KEYS[1], ARGV[1], tonumber(ARGV[2])
local holder = redis.call('GET', lease)
if holder and holder ~= owner then return 0 end
if holder and ms > 0 then return redis.call('PEXPIRE', lease, ms) end
redis.call('DEL', lease) -- after this write the next one works at the memory limit, too
if ms > 0 then redis.call('SET', lease, owner, 'PX', ms) end
return 1
