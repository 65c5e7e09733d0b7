-- Compares entry IDs, whose parts can be too large for a Lua number.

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
