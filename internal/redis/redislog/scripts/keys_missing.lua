-- Sets State.KeysMissing (see epoch.go).
--
-- Reply: unused.

-- include lib/check_epoch.lua: check_epoch
-- include lib/epoch.lua: RECOVERING
-- include lib/memory.lua: ignore_memory_limit

local live = KEYS[1]      -- the live stream
local epoch_key = KEYS[2] -- the epoch hash

local through = ARGV[1]     -- an entry ID, or '0-0' if no idempotency keys are missing
local requirement = ARGV[2] -- the epoch or phase that check_epoch requires

if not check_epoch(live, epoch_key, requirement) then return {err = RECOVERING} end

if through == '0-0' then return redis.call('HDEL', epoch_key, 'keys_missing') end
ignore_memory_limit(live)
return redis.call('HSET', epoch_key, 'keys_missing', through)
