-- Creates an empty stream, unless its key exists. Only XGROUP does that without using an ID.
--
-- KEYS: the stream
-- Reply: 0
if redis.call('EXISTS', KEYS[1]) == 0 then
  redis.call('XGROUP', 'CREATE', KEYS[1], 'create', 0, 'MKSTREAM')
  redis.call('XGROUP', 'DESTROY', KEYS[1], 'create')
end
return 0
