-- Maintains the set of group delays, whose elements have the form "<group>:delay:<ms>".

-- stored_delay returns the element of a group, or nil.
local function stored_delay(delays, group)
  local prefix = group .. ':delay:'
  for _, element in ipairs(redis.call('SMEMBERS', delays)) do
    if element:sub(1, #prefix) == prefix then return element end
  end
end

-- store_delay replaces the delay of a group, or removes it if ms is nil. It reports whether that was a change.
local function store_delay(delays, group, ms)
  local old, new = stored_delay(delays, group), ms and group .. ':delay:' .. ms
  if old == new then return false end
  redis.call('SREM', delays, old or '') -- after one write, Redis lets a script continue at maxmemory
  if new then redis.call('SADD', delays, new) end
  return true
end
