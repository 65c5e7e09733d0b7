-- Stores the delay of a group.
--
-- KEYS: the set of delays
-- ARGV: group, ms, 1 to replace a stored delay
-- Reply: 1 if the set has changed
if ARGV[3] ~= '1' and stored_delay(KEYS[1], ARGV[1]) then return 0 end
return store_delay(KEYS[1], ARGV[1], ARGV[2]) and 1 or 0
