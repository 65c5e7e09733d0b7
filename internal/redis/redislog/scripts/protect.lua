-- Keeps the command that follows from skipping or dropping a group's archived records, if another
-- Redis client has removed them. The script cannot be called again first, so it moves all pending entries.
--
-- Reply: unused.

-- include lib/removed.lua: uncounted
-- include lib/xinfo.lua: to_map

local live = KEYS[1]      -- the live stream
local removed = KEYS[2]   -- the hash that counts the entries that have left the live stream
local trim_mark = KEYS[3] -- the stream whose only entry is the trim mark
local committed = KEYS[4] -- the stream whose only entry is the published watermark
local last_ids = KEYS[5]  -- the cache of last IDs
local epoch_key = KEYS[6] -- the epoch hash

local group = ARGV[1]           -- the group's name
local catch_up_prefix = ARGV[2] -- the prefix of the Redis keys of catch-up streams

local info = to_map(redis.pcall('XINFO', 'STREAM', live))
if not info.length or uncounted(removed, info) <= 0 then return 0 end

-- This script precedes every read, so it defines the other functions only when it needs them.
-- include lib/cover.lua: cover, removed_through
-- include lib/epoch.lua: read_epoch
-- include lib/groups.lua: position_of
-- include lib/ids.lua: earlier, less
-- include lib/memory.lua: ignore_memory_limit
-- include lib/streams.lua: last_id

local _, phase = read_epoch(live, epoch_key)
ignore_memory_limit(live)
local position = position_of(live, group)
if phase ~= 'ready' or not position then return 0 end
local published = last_id(committed)
local new_mark = earlier(removed_through(info), published)
if less(position, new_mark) or #redis.call('XPENDING', live, group, '-', new_mark, 1) > 0 then
  cover(live, removed, trim_mark, last_ids, catch_up_prefix, new_mark, published, 1000000000)
end
return 0
