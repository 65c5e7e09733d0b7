-- Creates an empty stream, unless its key exists. Only XGROUP does that without using an ID.
--
-- Reply: unused.

local live = KEYS[1] -- the live stream

if redis.call('EXISTS', live) == 0 then
  redis.call('XGROUP', 'CREATE', live, 'create', 0, 'MKSTREAM')
  redis.call('XGROUP', 'DESTROY', live, 'create')
end
return 0
