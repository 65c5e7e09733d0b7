-- Reads the positions of evtlog's consumer groups, so that they can be archived (see positions.go).
-- To block Redis for only a few milliseconds, it stops after a given number of rows, and the next
-- call continues from there.
--
-- Reply: the version; the watermark or ''; the stored groups that have only their catch-up stream; the
-- stored groups that have nothing; a list of the groups; the names of the groups that were not reached;
-- and 1 if the stream has the entity mark.
--
-- A group is a list of its name; its position in the live stream, or '' if it is lagging; the ID up to
-- which it has read its catch-up stream; 1 if it is paused; its delay in ms; the length at which a list was
-- cut; its rows of XPENDING in the catch-up stream and in the live stream; and the items of its redrive
-- queue.

-- include lib/catch_up.lua: LAGGING_POSITION, is_catch_up_stream
-- include lib/check_epoch.lua: check_epoch
-- include lib/deliveries.lua: deliveries_of
-- include lib/epoch.lua: RECOVERING
-- include lib/groups.lua: groups_of
-- include lib/memory.lua: ignore_memory_limit
-- include lib/version.lua: read_version
-- include lib/xinfo.lua: to_map

local live = KEYS[1]           -- the live stream
local version = KEYS[2]        -- the hash with the version of the groups' positions
local watermark = KEYS[3]      -- the published watermark
local paused = KEYS[4]         -- the set of paused groups
local redrive_groups = KEYS[5] -- the set of groups whose redrive queue has items
local delays = KEYS[6]         -- the set of group delays
local entity_mark = KEYS[7]    -- the entity mark
local epoch_key = KEYS[8]      -- the epoch hash

local catch_up_prefix = ARGV[1]         -- the prefix of the Redis keys of catch-up streams
local redrive_prefix = ARGV[2]          -- the prefix of the Redis keys of redrive queues
local redrive_suffix = ARGV[3]          -- what follows a group's name in redrive_groups
local max_rows = tonumber(ARGV[4])      -- the number of rows after which to stop
local stored_groups = tonumber(ARGV[5]) -- the number of groups in the archive's snapshot
-- ARGV[6...]: the names of those groups. To continue an earlier call, three arguments follow for each group
-- to read: its name, and the entry ID and record ID at which its lists begin.
local requirement = table.remove(ARGV)  -- the last argument: the epoch or phase that check_epoch requires

if not check_epoch(live, epoch_key, requirement) then return {err = RECOVERING} end
ignore_memory_limit(live)

local rows_left, last_stored = max_rows, 5 + stored_groups

local starts = {}
for i = last_stored + 1, #ARGV, 3 do starts[ARGV[i]] = {entry = ARGV[i + 1], item = '[' .. ARGV[i + 2]} end
local default_start = #ARGV == last_stored and {entry = '-', item = '['}

local in_live, signals, delay_of = groups_of(live), {}, {}
for _, signal in ipairs(in_live[1] and redis.call('SUNION', paused, redrive_groups, delays) or {}) do
  signals[signal] = true
  local group, ms = signal:match('^(.+):delay:(%d+)$')
  if group then delay_of[group] = ms end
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
  local catch_up = catch_up_prefix .. g.name
  local in_catch_up = redis.pcall('XINFO', 'GROUPS', catch_up)
  in_catch_up = type(in_catch_up) == 'table' and in_catch_up[1] and to_map(in_catch_up[1])
  if not in_catch_up or in_catch_up.name ~= g.name then return end
  local catch_up_rows, live_rows = pending_rows(catch_up, in_catch_up, start), pending_rows(live, g, start)
  local items = retried_items(g.name, start)
  groups[#groups + 1] = {
    g.name,
    g.position == LAGGING_POSITION and '' or g.position,
    in_catch_up['last-delivered-id'],
    signals[g.name] and 1 or 0,
    delay_of[g.name] or '0',
    rows_left, catch_up_rows, live_rows, items,
  }
  rows_left = rows_left - #catch_up_rows - #live_rows - #items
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
    table.insert(is_catch_up_stream(catch_up_prefix .. group, group) and lost or deleted, group)
  end
end
local marked = redis.call('EXISTS', entity_mark)
return {read_version(version), redis.call('GET', watermark) or '', lost, deleted, groups, not_reached, marked}
