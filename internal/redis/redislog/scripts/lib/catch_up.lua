-- Maintains the catch-up streams of groups (see catchup.go).

-- include lib/deliveries.lua: deliveries_of
-- include lib/groups.lua: pending_of, position_of
-- include lib/ids.lua: less
-- include lib/streams.lua: last_id, trim_below

-- LAGGING_POSITION is the position in the live stream of a group that reads its catch-up stream. It is
-- above every ID, so XREADGROUP gives the group nothing from the live stream.
local LAGGING_POSITION = '9223372036854775807-0'

-- MAX_MOVES is how many pending entries one call moves, so that it takes a few milliseconds.
local MAX_MOVES = 50

-- is_catch_up_stream reports whether a key is a stream with that group. If an operator has deleted
-- or replaced it, the group counts as one of another program, and other groups are not affected.
local function is_catch_up_stream(key, group) return pending_of(key, group) ~= false end

-- mark_read notes in the catch-up stream that the group has read everything up to an ID.
local function mark_read(catch_up, group, id)
  local last = last_id(catch_up)
  if less(last, id) then
    last = redis.call('XADD', catch_up, id, 'x', '')
    redis.call('XDEL', catch_up, id)
  end
  redis.call('XGROUP', 'SETID', catch_up, group, last)
end

-- start_lagging makes a group continue in its catch-up stream, after its current position.
local function start_lagging(live, catch_up, group, position)
  mark_read(catch_up, group, position)
  redis.call('XGROUP', 'SETID', live, group, LAGGING_POSITION)
end

-- remove_finished deletes the acknowledged entries from a catch-up stream, including those after an
-- old pending entry.
local function remove_finished(catch_up, group)
  local pending = pending_of(catch_up, group)
  if not pending or redis.call('XLEN', catch_up) == pending[1] then return end
  local read = position_of(catch_up, group)
  trim_below(catch_up, pending[2] or read)
  if pending[1] == 0 then return redis.call('XDEL', catch_up, read) end
  if redis.call('XLEN', catch_up) == pending[1] then return end
  local list, left = redis.call('XPENDING', catch_up, group, '-', '+', pending[1]), 5000 -- more than a chunk
  for i, p in ipairs(list) do
    if left == 0 then return end
    for _, e in ipairs(redis.call('XRANGE', catch_up, '(' .. p[1], list[i + 1] and '(' .. list[i + 1][1] or read, 'COUNT', left)) do
      left = left - redis.call('XDEL', catch_up, e[1])
    end
  end
end

-- move_pending moves up to n entries that are pending at or below an ID to the catch-up
-- stream, with owner, idle time and delivery count. It returns how many it moved. The optional table
-- bodies replaces the bodies of some entries.
local function move_pending(live, catch_up, group, through, n, bodies)
  local moved = 0
  for _, p in ipairs(redis.call('XPENDING', live, group, '-', through, n)) do
    local id, owner, idle = unpack(p)
    if idle < 0 then idle = 1000000000000 end -- XNACK has released it: any member may take it at once
    local entry = redis.call('XRANGE', live, id, id)[1]
    -- A body that was deleted, or has too many fields for unpack, is replaced by a placeholder.
    local body = bodies and bodies[id] or entry and #entry[2] < 7900 and entry[2] or {'id', 'gone'}
    if type(redis.pcall('XADD', catch_up, id, unpack(body))) == 'string' then
      redis.call('XCLAIM', catch_up, group, owner, 0, id, 'IDLE', idle, 'RETRYCOUNT', deliveries_of(p), 'FORCE', 'JUSTID')
      redis.call('XACK', live, group, id)
      redis.call('XGROUP', 'SETID', catch_up, group, id)
      moved = moved + 1
    end
  end
  return moved
end
