-- Treats the removal of archived records by other Redis clients like a trim by evtlog (see
-- removals.go). This file follows shared.lua and removed.lua.

-- removed_through returns an upper bound on the IDs that have left the live stream. info is the map
-- of XINFO STREAM.
local function removed_through(info)
  local oldest = info['first-entry']
  return later(oldest and before(oldest[1]) or info['last-generated-id'], info['max-deleted-entry-id'])
end

-- cover raises the trim mark to new_mark, which must not be above the published watermark. It returns
-- false if it must be called again, because it has moved the given number of pending entries.
local function cover(trimmed, last_ids, catchup_prefix, new_mark, published, moves)
  if not less(last_id(trimmed), new_mark) then return true end
  local live, behind = KEYS[1], {}
  for _, g in ipairs(groups_of(live)) do
    g.catchup = catchup_prefix .. g.name
    if g.position ~= LAGGING_POSITION and is_catchup_stream(g.catchup, g.name) then
      remove_finished(g.catchup, g.name)
      local moved = move_pending(live, g.catchup, g.name, new_mark, moves)
      if moved > 0 then redis.call('HINCRBY', removed_key(), 'restore', 1) end
      moves = moves - moved
      if moves <= 0 then return false end
      if less(g.position, new_mark) then behind[#behind + 1] = g end
    end
  end
  for _, g in ipairs(behind) do start_lagging(live, g.catchup, g.name, g.position) end
  -- A group that returned to the live stream at the mark would be overtaken by the next MAXLEN.
  redis.call('HSET', removed_key(), 'fill_to', published)
  redis.call('UNLINK', last_ids)
  redis.call('XADD', trimmed, 'MAXLEN', 1, new_mark, 't', '')
  return true
end
