-- Reads the stamp, and the positions of the groups that have a late stream.
--
-- KEYS: live stream, stamp, watermark, set of paused groups
-- ARGV: prefix of the names of late streams, and of redrive queues; the most rows of one list;
-- then the groups that the archive has
-- Reply: the stamp's id and epoch; the watermark or ''; those of the given groups that have only
-- their late stream; those that have nothing; then a list of the groups. A group is its name;
-- its position in the live stream, or '' if it is late; the id up to which it has read its late
-- stream; 1 if it is paused; its rows of XPENDING in both streams; the items of its redrive queue.
local live, late_prefix, redrive_prefix, most = KEYS[1], ARGV[1], ARGV[2], tonumber(ARGV[3])

local function pending_rows(key, group, count)
  local rows = count > 0 and redis.call('XPENDING', key, group, '-', '+', most) or {}
  for _, row in ipairs(rows) do row[4] = deliveries_of(row) end
  return rows
end

local groups, exists = {}, {}
for _, g in ipairs(groups_of(live)) do
  exists[g.name] = true
  local late = late_prefix .. g.name
  local late_group = redis.pcall('XINFO', 'GROUPS', late)
  late_group = type(late_group) == 'table' and late_group[1] and to_map(late_group[1])
  if late_group and late_group.name == g.name then
    groups[#groups + 1] = {
      g.name,
      g.position == LATE_POSITION and '' or g.position,
      late_group['last-delivered-id'],
      redis.call('SISMEMBER', KEYS[4], g.name),
      pending_rows(late, g.name, late_group.pending),
      pending_rows(live, g.name, g.pending),
      redis.call('ZRANGE', redrive_prefix .. g.name, 0, most - 1),
    }
  end
end

local lost, deleted = {}, {}
for i = 4, #ARGV do
  local group = ARGV[i]
  if not exists[group] then
    table.insert(is_late_stream(late_prefix .. group, group) and lost or deleted, group)
  end
end
local id, epoch = read_stamp()
return {id, epoch, redis.call('GET', KEYS[3]) or '', lost, deleted, groups}
