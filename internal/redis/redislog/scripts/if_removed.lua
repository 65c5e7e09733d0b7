-- Ends a script unless other Redis clients have removed entries that the archiver has not accepted yet.
-- This file comes first, and repeats uncounted of removed.lua, so that the normal case costs only two
-- commands. KEYS[1] is the live stream, and KEYS[2] contains the counts of removals.
local info, described = {}, redis.pcall('XINFO', 'STREAM', KEYS[1])
for i = 1, #described, 2 do info[described[i]] = described[i + 1] end
if not info.length then return 0 end
local counts = redis.call('HMGET', KEYS[2], 'own', 'others')
if info['entries-added'] - info.length <= (counts[1] or 0) + (counts[2] or 0) then return 0 end
