-- Reads a State (see epoch.go). It changes nothing.
--
-- Reply: the fields of the State: KeysMissing, Phase, Epoch, Exists, Published, Trimmed, RolledBack,
-- Deleted, and the three Settings.

-- include lib/read_state.lua: read_state

local live = KEYS[1]      -- the live stream
local watermark = KEYS[2] -- the published watermark
local trim_mark = KEYS[3] -- the stream whose only entry is the trim mark
local epoch_key = KEYS[4] -- the epoch hash

local with_deleted = ARGV[1] == '1' -- whether to read State.Deleted too; may be omitted

return read_state(live, watermark, trim_mark, epoch_key, with_deleted)
