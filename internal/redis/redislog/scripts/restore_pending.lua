-- Gives pending entries their bodies back. An entry cannot be changed, so the catch-up stream is
-- rebuilt as in drop_unread.lua.
--
-- Reply: 0 if records may have been erased, or 1; and a list of the acknowledged entries.

-- include lib/catch_up.lua: mark_read, move_pending
-- include lib/check_epoch.lua: check_epoch
-- include lib/epoch.lua: RECOVERING
-- include lib/groups.lua: pending_of, position_of, recreate_group
-- include lib/memory.lua: ignore_memory_limit

local live = KEYS[1]      -- the live stream
local catch_up = KEYS[2]  -- the group's catch-up stream
local temporary = KEYS[3] -- a Redis key that is otherwise unused
local erasures = KEYS[4]  -- the erasure counter
local epoch_key = KEYS[5] -- the epoch hash

local group = ARGV[1]                  -- the group's name
local expected_erasures = ARGV[2]      -- the erasure counter before the records were read, or ''
-- ARGV[3...]: for each entry in ascending order: its ID, the number of words in its body, and those words.
-- An entry without words is acknowledged.
local requirement = table.remove(ARGV) -- the last argument: the epoch or phase that check_epoch requires

if not check_epoch(live, epoch_key, requirement) then return {err = RECOVERING} end
ignore_memory_limit(live)

if (redis.call('GET', erasures) or '') ~= expected_erasures then return {0, {}} end
local in_live, in_catch_up = pending_of(live, group), pending_of(catch_up, group)
if not (in_live and in_catch_up) then return {1, {}} end

local bodies, newest, lost, i = {}, nil, {}, 3
while i < #ARGV do
  local id, words = ARGV[i], tonumber(ARGV[i + 1])
  if words > 0 then
    bodies[id] = {unpack(ARGV, i + 2, i + 1 + words)}
    newest = id
  else
    local acknowledged = redis.call('XACK', live, group, id) + redis.call('XACK', catch_up, group, id)
    if acknowledged > 0 then lost[#lost + 1] = id end
  end
  i = i + 2 + words
end
if not newest then return {1, lost} end

local read = position_of(catch_up, group)
redis.call('RENAME', catch_up, temporary)
recreate_group(catch_up, group, 0)
if in_catch_up[1] > 0 then move_pending(temporary, catch_up, group, '+', in_catch_up[1], bodies) end
if in_live[1] > 0 then move_pending(live, catch_up, group, newest, in_live[1], bodies) end
mark_read(catch_up, group, read)
redis.call('DEL', temporary)
return {1, lost}
