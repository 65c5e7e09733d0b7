-- Treats the removal of archived records by other Redis clients like a trim by evtlog (see removals.go).

-- include lib/catch_up.lua: LAGGING_POSITION, is_catch_up_stream, move_pending, remove_finished, start_lagging
-- include lib/groups.lua: groups_of
-- include lib/ids.lua: before, later, less
-- include lib/streams.lua: last_id

-- removed_through returns an upper bound on the IDs that have left the live stream. info is the map
-- of XINFO STREAM.
local function removed_through(info)
  local oldest = info['first-entry']
  return later(oldest and before(oldest[1]) or info['last-generated-id'], info['max-deleted-entry-id'])
end

-- cover raises the trim mark to new_mark, which must not be above the published watermark. It returns
-- false if it must be called again, because it has moved the given number of pending entries.
local function cover(live, removed, trim_mark, last_ids, catch_up_prefix, new_mark, published, moves)
  if not less(last_id(trim_mark), new_mark) then return true end
  local behind = {}
  for _, g in ipairs(groups_of(live)) do
    g.catch_up = catch_up_prefix .. g.name
    if g.position ~= LAGGING_POSITION and is_catch_up_stream(g.catch_up, g.name) then
      remove_finished(g.catch_up, g.name)
      local moved = move_pending(live, g.catch_up, g.name, new_mark, moves)
      if moved > 0 then redis.call('HINCRBY', removed, 'restore', 1) end
      moves = moves - moved
      if moves <= 0 then return false end
      if less(g.position, new_mark) then behind[#behind + 1] = g end
    end
  end
  for _, g in ipairs(behind) do start_lagging(live, g.catch_up, g.name, g.position) end
  -- A group that returned to the live stream at the mark would be overtaken by the next MAXLEN.
  redis.call('HSET', removed, 'fill_to', published)
  redis.call('UNLINK', last_ids)
  redis.call('XADD', trim_mark, 'MAXLEN', 1, new_mark, 't', '')
  return true
end
