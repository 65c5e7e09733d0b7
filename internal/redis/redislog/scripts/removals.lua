-- Accounts for the entries that other Redis clients have removed (see removals.go).
--
-- KEYS: live stream, trim mark, watermark, last IDs
-- ARGV: the expected watermark and its entry ID, the key prefix of catch-up streams
-- Reply: 1 if the script must be called again, or 0; the number of entries; the two IDs that bound
-- those that may not have been archived; and the number of requests to restore pending records
local live, trimmed = KEYS[1], KEYS[2]
local info = to_map(redis.call('XINFO', 'STREAM', live))
local count = uncounted(info)
local function requests() return redis.call('HGET', removed_key(), 'restore') or 0 end
if count == 0 then return {0, 0, '0-0', '0-0', requests()} end
if (redis.call('GET', KEYS[3]) or '') ~= ARGV[1] then return NOT_READY end
redis.call('UNLINK', KEYS[4])

local through, published = removed_through(info), ARGV[2]
if count > 0 then
  local done = cover(trimmed, KEYS[4], ARGV[3], earlier(through, published), published, MAX_MOVES)
  if not done then return {1, 0, '0-0', '0-0', 0} end
end
local after = redis.call('HGET', removed_key(), 'lost_after') or published
redis.call('HDEL', removed_key(), 'lost_after')
count_removed('others', count)
return {0, count, after, through, requests()}
