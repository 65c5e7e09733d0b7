-- Begins a new epoch on this server, unless the stream has changed since the caller checked it.
--
-- Reply: the new State, as from state.lua.

-- include lib/epoch.lua: MARKER_GROUP, RECOVERING, has_marker, read_epoch, replication_id
-- include lib/memory.lua: ignore_memory_limit
-- include lib/read_state.lua: read_state

local live = KEYS[1]      -- the live stream
local watermark = KEYS[2] -- the published watermark
local trim_mark = KEYS[3] -- the stream whose only entry is the trim mark
local last_ids = KEYS[4]  -- the cache of last IDs
local epoch_key = KEYS[5] -- the epoch hash

local expected_epoch = ARGV[1] -- the epoch that the caller has seen, or ''
local expected_phase = ARGV[2] -- the phase that the caller has seen
local new_epoch = ARGV[3]      -- a random token
local new_phase = ARGV[4]      -- the phase in which the new epoch begins

local epoch, phase = read_epoch(live, epoch_key)
if epoch ~= expected_epoch or phase ~= expected_phase then return {err = RECOVERING} end
ignore_memory_limit(live)
redis.call('UNLINK', last_ids) -- an old snapshot of Redis may name records that have since been erased
-- The marker is positioned above every ID, so that Redis never counts an entry as unread by it.
if not has_marker(live) then redis.call('XGROUP', 'CREATE', live, MARKER_GROUP, '9223372036854775807-0', 'MKSTREAM') end
redis.call('HSET', epoch_key, 'epoch', new_epoch, 'server', replication_id(), 'phase', new_phase)
return read_state(live, watermark, trim_mark, epoch_key, false)
