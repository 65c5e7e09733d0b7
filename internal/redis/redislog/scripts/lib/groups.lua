-- Inspects and moves the consumer groups of one Redis stream.

-- include lib/xinfo.lua: to_map

-- groups_of lists the groups of a stream, each with its name, position and pending count. It omits
-- the marker group (see epoch.lua).
local function groups_of(key)
  local groups = {}
  for _, info in ipairs(redis.call('EXISTS', key) == 1 and redis.call('XINFO', 'GROUPS', key) or {}) do
    local g = to_map(info)
    g.position = g['last-delivered-id']
    if g.name ~= 'evtlog:epoch' then groups[#groups + 1] = g end
  end
  return groups
end

-- position_of returns the position of a group, nil if there is no such group.
local function position_of(key, group)
  for _, g in ipairs(groups_of(key)) do
    if g.name == group then return g.position end
  end
end

-- pending_of returns the summary of XPENDING, or false if the key is no stream with that group.
local function pending_of(key, group)
  local pending = redis.pcall('XPENDING', key, group)
  return type(pending) == 'table' and not pending.err and pending
end

-- recreate_group gives the group a new position and forgets what was pending. Unlike
-- XGROUP SETID it wakes members that wait in a read.
local function recreate_group(key, group, position)
  redis.pcall('XGROUP', 'DESTROY', key, group)
  redis.call('XGROUP', 'CREATE', key, group, position, 'MKSTREAM')
end
