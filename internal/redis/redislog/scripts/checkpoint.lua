-- Saves the checkpoint that detects trims by other clients (see checkpoint.go). It does nothing if
-- the published watermark has changed, because the checkpoint would then be outdated.
--
-- KEYS: live stream, watermark, checkpoint
-- ARGV: the watermark ('' for none), the checkpoint
if (redis.call('GET', KEYS[2]) or '') == ARGV[1] then redis.call('SET', KEYS[3], ARGV[2]) end
return 0
