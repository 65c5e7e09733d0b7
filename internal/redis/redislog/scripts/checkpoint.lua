-- Saves the checkpoint, unless another watermark is published: then it describes other data.
--
-- KEYS: live stream, watermark, checkpoint
-- ARGV: the watermark ('' for none), the checkpoint
if (redis.call('GET', KEYS[2]) or '') == ARGV[1] then redis.call('SET', KEYS[3], ARGV[2]) end
return 0
