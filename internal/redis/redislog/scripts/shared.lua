-- Helpers for consumer groups and their catch-up streams (see catchup.go). This file is prepended
-- to the scripts that use it, and KEYS[1] is always the live stream.

-- This trim removes nothing. It counts as a write, after which Redis lets the script continue even
-- at the memory limit.
redis.pcall('XTRIM', KEYS[1], 'MINID', '0-1')

-- LAGGING_POSITION is the position in the live stream of a group that reads its catch-up stream. It is
-- above every ID, so XREADGROUP gives the group nothing from the live stream.
local LAGGING_POSITION = '9223372036854775807-0'

-- MAX_MOVES is how many pending entries one call moves, so that it takes a few milliseconds.
local MAX_MOVES = 50

-- less compares two IDs. "5" is short for "5-0".
local function less(a, b)
  if a == b then return false end
  local i, j = a:find('-', 1, true), b:find('-', 1, true)
  if not (i and j) then return less(i and a or a .. '-0', j and b or b .. '-0') end
  if i ~= j then return i < j end
  if #a ~= #b and a:sub(1, i) == b:sub(1, j) then return #a < #b end
  return a < b
end

local function later(a, b) return less(a, b) and b or a end

local function earlier(a, b) return less(a, b) and a or b end

-- before returns the newest record ID below an entry ID.
local function before(id)
  local ms, seq = id:match('(%d+)-(%d+)')
  if seq == '0' then return string.format('%.0f-4194303', ms - 1) end
  return string.format('%s-%.0f', ms, math.min(seq - 1, 4194303))
end

-- to_map turns the reply of an XINFO command into a table by name.
local function to_map(reply)
  local m = {}
  for i = 1, #reply, 2 do m[reply[i]] = reply[i + 1] end
  return m
end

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

-- is_catchup_stream reports whether a key is a stream with that group. If an operator has deleted
-- or replaced it, the group counts as one of another program, and other groups are not affected.
local function is_catchup_stream(key, group) return pending_of(key, group) ~= false end

-- last_id returns the newest ID that a stream ever had.
local function last_id(key)
  local info = redis.call('EXISTS', key) == 1 and redis.call('XINFO', 'STREAM', key) or {}
  for i = 1, #info, 2 do
    if info[i] == 'last-generated-id' then return info[i + 1] end
  end
  return '0-0'
end

-- newest_through returns the newest ID at or below an ID that is in the stream, or 0-0.
-- It looks forward first: an XREVRANGE that begins below the oldest entry visits the whole stream.
local function newest_through(key, id)
  if id ~= '+' and #redis.call('XRANGE', key, '-', id, 'COUNT', 1) == 0 then return '0-0' end
  return (redis.call('XREVRANGE', key, id, '-', 'COUNT', 1)[1] or {'0-0'})[1]
end

-- has_above reports whether the stream has an entry above an ID.
local function has_above(key, id)
  return #redis.call('XRANGE', key, '(' .. id, '+', 'COUNT', 1) > 0
end

-- trim_below removes all entries below an ID, and returns their number. Like every exact
-- trim by id, it always names an entry that exists. At another id, XTRIM can leave a node that
-- has deleted entries only, and Redis 8 cannot load a snapshot with one (redis issue 15808).
local function trim_below(key, id)
  local oldest_kept = redis.call('XRANGE', key, id, '+', 'COUNT', 1)[1]
  if not oldest_kept then return redis.call('XTRIM', key, 'MAXLEN', 0) end
  return redis.call('XTRIM', key, 'MINID', oldest_kept[1])
end

-- note_missed widens the range of records that a group without a catch-up stream has skipped. The
-- prefix of its key is '' on an adopted stream, where no seek could clear it.
local function note_missed(prefix, group, after, to)
  if prefix == '' then return end
  local old_after, old_to = (redis.call('GET', prefix .. group) or ''):match('^(%d+%-%d+) (%d+%-%d+)$')
  redis.call('SET', prefix .. group, earlier(after, old_after or after) .. ' ' .. later(to, old_to or to))
end

-- recreate_group gives the group a new position and forgets what was pending. Unlike
-- XGROUP SETID it wakes members that wait in a read.
local function recreate_group(key, group, position)
  redis.pcall('XGROUP', 'DESTROY', key, group)
  redis.call('XGROUP', 'CREATE', key, group, position, 'MKSTREAM')
end

-- mark_read notes in the catch-up stream that the group has read everything up to an ID.
local function mark_read(catchup, group, id)
  local last = last_id(catchup)
  if less(last, id) then
    last = redis.call('XADD', catchup, id, 'x', '')
    redis.call('XDEL', catchup, id)
  end
  redis.call('XGROUP', 'SETID', catchup, group, last)
end

-- start_lagging makes a group continue in its catch-up stream, after its current position.
local function start_lagging(live, catchup, group, position)
  mark_read(catchup, group, position)
  redis.call('XGROUP', 'SETID', live, group, LAGGING_POSITION)
end

-- remove_finished deletes the acknowledged entries from a catch-up stream, including those after an
-- old pending entry.
local function remove_finished(catchup, group)
  local pending = pending_of(catchup, group)
  if not pending or redis.call('XLEN', catchup) == pending[1] then return end
  local read = position_of(catchup, group)
  trim_below(catchup, pending[2] or read)
  if pending[1] == 0 then return redis.call('XDEL', catchup, read) end
  if redis.call('XLEN', catchup) == pending[1] then return end
  local list, left = redis.call('XPENDING', catchup, group, '-', '+', pending[1]), 5000 -- more than a chunk
  for i, p in ipairs(list) do
    if left == 0 then return end
    for _, e in ipairs(redis.call('XRANGE', catchup, '(' .. p[1], list[i + 1] and '(' .. list[i + 1][1] or read, 'COUNT', left)) do
      left = left - redis.call('XDEL', catchup, e[1])
    end
  end
end

-- move_pending moves up to n entries that are pending at or below an ID to the catch-up
-- stream, with owner, idle time and delivery count. It returns how many it moved. The optional table
-- bodies replaces the bodies of some entries.
local function move_pending(live, catchup, group, through, n, bodies)
  local moved = 0
  for _, p in ipairs(redis.call('XPENDING', live, group, '-', through, n)) do
    local id, owner, idle = unpack(p)
    if idle < 0 then idle = 1000000000000 end -- XNACK has released it: any member may take it at once
    local entry = redis.call('XRANGE', live, id, id)[1]
    -- A body that was deleted, or has too many fields for unpack, is replaced by a placeholder.
    local body = bodies and bodies[id] or entry and #entry[2] < 7900 and entry[2] or {'id', 'gone'}
    if type(redis.pcall('XADD', catchup, id, unpack(body))) == 'string' then
      redis.call('XCLAIM', catchup, group, owner, 0, id, 'IDLE', idle, 'RETRYCOUNT', deliveries_of(p), 'FORCE', 'JUSTID')
      redis.call('XACK', live, group, id)
      redis.call('XGROUP', 'SETID', catchup, group, id)
      moved = moved + 1
    end
  end
  return moved
end
