-- Accounts for the entries that other Redis clients have removed (see removals.go).
--
-- Reply: 1 if the script must be called again, or 0; the number of entries; the two IDs that bound those
-- that may not have been archived; and the number of requests to restore pending records.

-- include lib/catch_up.lua: MAX_MOVES
-- include lib/check_epoch.lua: check_epoch
-- include lib/cover.lua: cover, removed_through
-- include lib/epoch.lua: RECOVERING
-- include lib/ids.lua: earlier
-- include lib/memory.lua: ignore_memory_limit
-- include lib/removed.lua: count_removed, removed_key, uncounted
-- include lib/xinfo.lua: to_map

local live = KEYS[1]      -- the live stream
local trim_mark = KEYS[2] -- the stream whose only entry is the trim mark
local watermark = KEYS[3] -- the published watermark
local last_ids = KEYS[4]  -- the cache of last IDs
local epoch_key = KEYS[5] -- the epoch hash

local expected_watermark = ARGV[1] -- the published watermark that the caller expects, or '' for none
local published = ARGV[2]          -- the entry ID of that watermark
local catch_up_prefix = ARGV[3]    -- the prefix of the Redis keys of catch-up streams
local requirement = ARGV[4]        -- the epoch or phase that check_epoch requires

if not check_epoch(live, epoch_key, requirement) then return {err = RECOVERING} end
ignore_memory_limit(live)
local removed = removed_key(epoch_key)

local info = to_map(redis.call('XINFO', 'STREAM', live))
local count = uncounted(removed, info)
local function requests() return redis.call('HGET', removed, 'restore') or 0 end
if count == 0 then return {0, 0, '0-0', '0-0', requests()} end
if (redis.call('GET', watermark) or '') ~= expected_watermark then return {err = RECOVERING} end
redis.call('UNLINK', last_ids)

local through = removed_through(info)
if count > 0 then
  local done = cover(live, removed, trim_mark, last_ids, catch_up_prefix, earlier(through, published), published, MAX_MOVES)
  if not done then return {1, 0, '0-0', '0-0', 0} end
end
local after = redis.call('HGET', removed, 'lost_after') or published
redis.call('HDEL', removed, 'lost_after')
count_removed(removed, 'others', count)
return {0, count, after, through, requests()}
