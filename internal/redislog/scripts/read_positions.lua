-- Reads the stamp, and the positions of the groups that have a late stream.
--
-- KEYS: live stream, stamp, watermark, set of paused groups, set of the groups that have retried letters,
-- checkpoint, set of delays
-- ARGV: prefix of the names of late streams, and of redrive queues; the suffix of a group with retried
-- letters; the most rows of one list; then the groups that the archive has
-- Reply: the stamp's id and epoch; the watermark or ''; those of the given groups that have only
-- their late stream; those that have nothing; a list of the groups; the checkpoint or ''. A group is its name;
-- its position in the live stream, or '' if it is late; the id up to which it has read its late
-- stream; 1 if it is paused; its delay in ms; its rows of XPENDING in both streams; the items of its redrive queue.
local live, late_prefix, redrive_prefix, redrive_suffix, most = KEYS[1], ARGV[1], ARGV[2], ARGV[3], tonumber(ARGV[4])

local function pending_rows(key, group, count)
  local rows = count > 0 and redis.call('XPENDING', key, group, '-', '+', most) or {}
  for _, row in ipairs(rows) do row[4] = deliveries_of(row) end
  return rows
end

local in_live, signals, delays = groups_of(live), {}, {}
for _, signal in ipairs(in_live[1] and redis.call('SUNION', KEYS[4], KEYS[5], KEYS[7]) or {}) do
  signals[signal] = true
  local group, ms = signal:match('^(.+):delay:(%d+)$')
  if group then delays[group] = ms end
end

local groups, exists = {}, {}
for _, g in ipairs(in_live) do
  exists[g.name] = true
  local late = late_prefix .. g.name
  local in_late = redis.pcall('XINFO', 'GROUPS', late)
  in_late = type(in_late) == 'table' and in_late[1] and to_map(in_late[1])
  if in_late and in_late.name == g.name then
    groups[#groups + 1] = {
      g.name,
      g.position == LATE_POSITION and '' or g.position,
      in_late['last-delivered-id'],
      signals[g.name] and 1 or 0,
      delays[g.name] or '0',
      pending_rows(late, g.name, in_late.pending),
      pending_rows(live, g.name, g.pending),
      signals[g.name .. redrive_suffix] and redis.call('ZRANGE', redrive_prefix .. g.name, 0, most - 1) or {},
    }
  end
end

local lost, deleted = {}, {}
for i = 5, #ARGV do
  local group = ARGV[i]
  if not exists[group] then
    table.insert(is_late_stream(late_prefix .. group, group) and lost or deleted, group)
  end
end
local id, epoch = read_stamp()
local texts = redis.call('MGET', KEYS[3], KEYS[6])
return {id, epoch, texts[1] or '', lost, deleted, groups, texts[2] or ''}
