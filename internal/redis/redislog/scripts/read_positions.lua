-- Reads the positions of evtlog's consumer groups, so that they can be archived (see positions.go).
-- To block Redis for only a few milliseconds, it stops after a given number of rows, and the next
-- call continues from there.
--
-- KEYS: live stream, version, watermark, set of paused groups, set of the groups that have retried dead letters,
-- set of delays
-- ARGV: prefix of the names of catch-up streams, and of redrive queues; the suffix of a group with retried dead
-- letters; the number of rows; the number of groups that the archive has, and their names. To continue,
-- for each group to read: its name, and the entry ID and record ID at which its lists begin.
-- Reply: the version; the watermark or ''; the archive's groups that have only their catch-up
-- stream; those that have nothing; a list of the groups; the names of the groups
-- that were not reached.
-- A group is its name; its position in the live stream, or '' if it is lagging; the ID up to which it has
-- read its catch-up stream; 1 if it is paused; its delay in ms; the length at which a list was cut; its rows
-- of XPENDING in both streams; the items of its redrive queue.
local live, catchup_prefix, redrive_prefix, redrive_suffix = KEYS[1], ARGV[1], ARGV[2], ARGV[3]
local rows_left, last_stored = tonumber(ARGV[4]), 5 + ARGV[5]

local starts = {}
for i = last_stored + 1, #ARGV, 3 do starts[ARGV[i]] = {entry = ARGV[i + 1], item = '[' .. ARGV[i + 2]} end
local default_start = #ARGV == last_stored and {entry = '-', item = '['}

local in_live, signals, delays = groups_of(live), {}, {}
for _, signal in ipairs(in_live[1] and redis.call('SUNION', KEYS[4], KEYS[5], KEYS[6]) or {}) do
  signals[signal] = true
  local group, ms = signal:match('^(.+):delay:(%d+)$')
  if group then delays[group] = ms end
end

local function pending_rows(key, group, start)
  local rows = group.pending > 0 and redis.call('XPENDING', key, group.name, start.entry, '+', rows_left) or {}
  for _, row in ipairs(rows) do row[4] = deliveries_of(row) end
  return rows
end

local function retried_items(name, start)
  if not signals[name .. redrive_suffix] then return {} end
  return redis.call('ZRANGEBYLEX', redrive_prefix .. name, start.item, '(~', 'LIMIT', 0, rows_left)
end

local groups = {}
local function add_group(g, start)
  local catchup = catchup_prefix .. g.name
  local in_catchup = redis.pcall('XINFO', 'GROUPS', catchup)
  in_catchup = type(in_catchup) == 'table' and in_catchup[1] and to_map(in_catchup[1])
  if not in_catchup or in_catchup.name ~= g.name then return end
  local catchup_rows, live_rows, items = pending_rows(catchup, in_catchup, start), pending_rows(live, g, start), retried_items(g.name, start)
  groups[#groups + 1] = {
    g.name,
    g.position == LAGGING_POSITION and '' or g.position,
    in_catchup['last-delivered-id'],
    signals[g.name] and 1 or 0,
    delays[g.name] or '0',
    rows_left, catchup_rows, live_rows, items,
  }
  rows_left = rows_left - #catchup_rows - #live_rows - #items
end

local exists, not_reached = {}, {}
for _, g in ipairs(in_live) do
  exists[g.name] = true
  local start = starts[g.name] or default_start
  if start and rows_left > 0 then
    add_group(g, start)
  elseif start then
    not_reached[#not_reached + 1] = g.name
  end
end

local lost, deleted = {}, {}
for i = 6, last_stored do
  local group = ARGV[i]
  if not exists[group] then
    table.insert(is_catchup_stream(catchup_prefix .. group, group) and lost or deleted, group)
  end
end
return {read_version(), redis.call('GET', KEYS[3]) or '', lost, deleted, groups, not_reached}
