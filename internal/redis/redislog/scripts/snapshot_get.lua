-- Reads the snapshot of an entity.
--
-- Reply: the snapshot, or nil.

local newer = KEYS[1] -- the hash of newer snapshots
local older = KEYS[2] -- the hash of older snapshots

local field = ARGV[1] -- the entity's field

return redis.call('HGET', newer, field) or redis.call('HGET', older, field)
