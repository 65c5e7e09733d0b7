-- Decodes the replies of XINFO.

-- to_map turns the reply of an XINFO command into a table by name.
local function to_map(reply)
  local m = {}
  for i = 1, #reply, 2 do m[reply[i]] = reply[i + 1] end
  return m
end
