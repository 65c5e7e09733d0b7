-- Decodes delivery counts.

-- deliveries_of returns the delivery count in a row of XPENDING, at most maxAttempts of pending.go.
-- XNACK FATAL sets it to 2^63-1, which a Lua number cannot hold, and one more delivery makes it negative.
local function deliveries_of(row)
  local most = 100000000
  return row[4] < 0 and most or math.min(row[4], most)
end
