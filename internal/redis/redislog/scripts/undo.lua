-- Undoes the newest atomic appends above the published watermark.
--
-- Each call of atomic.lua has one entry in the undo stream, under the last ID that the call wrote.
-- The first field contains the call's first ID, and the second its idempotency window in ms. Each further
-- field is named after the Redis key of an idempotency key that the call set, and is empty. The value
-- of such a Redis key begins with the entry ID of the record that set it.
--
-- Reply: 1 if the script must be called again, or 0; then, for each call whose records were deleted, a list
-- of the first ID, the last ID and the number of records.

-- include lib/check_epoch.lua: check_epoch
-- include lib/epoch.lua: RECOVERING
-- include lib/groups.lua: groups_of
-- include lib/ids.lua: less
-- include lib/memory.lua: ignore_memory_limit
-- include lib/removed.lua: count_removed, removed_key
-- include lib/windows.lua: start_windows

local live = KEYS[1]      -- the live stream
local undo = KEYS[2]      -- the undo stream
local index = KEYS[3]     -- the key index
local last_ids = KEYS[4]  -- the cache of last IDs
local epoch_key = KEYS[5] -- the epoch hash

local published = ARGV[1]   -- the entry ID of the published watermark
local archived = ARGV[2]    -- the entry ID of the archive's watermark
local requirement = ARGV[3] -- the epoch or phase that check_epoch requires

if not check_epoch(live, epoch_key, requirement) then return {err = RECOVERING} end
ignore_memory_limit(live)
local removed = removed_key(epoch_key)

local groups, reply = groups_of(live), {1}

-- budget limits the work, so that the script takes a few milliseconds.
local budget = 500

-- revert_key deletes an idempotency key, unless a record at or below the published
-- watermark set it. That can happen because one call of atomic.lua writes several
-- appends, and the watermark can lie between them.
local function revert_key(key)
  local ms, seq = (redis.call('GET', key) or '0-0'):match('^(%d+)%-(%d+)')
  if less(published, ms .. '-' .. seq) then redis.call('DEL', key) end
end

local function delete_records(first, last)
  local ids = {}
  for i, entry in ipairs(redis.call('XRANGE', live, less(archived, first) and first or '(' .. archived, last)) do
    ids[i] = entry[1]
  end
  if #ids == 0 then return end
  for _, g in ipairs(groups) do redis.call('XACK', live, g.name, unpack(ids)) end
  redis.call('XDEL', live, unpack(ids))
  count_removed(removed, 'own', #ids)
  reply[#reply + 1] = {ids[1], ids[#ids], #ids}
  budget = budget - #ids
end

while budget > 0 do
  local entry = redis.call('XREVRANGE', undo, '+', '(' .. published, 'COUNT', 1)[1]
  if not entry then
    redis.call('UNLINK', undo, index, last_ids)
    reply[1] = 0
    break
  end
  local last, fields = entry[1], entry[2]
  for i = 5, #fields, 2 do revert_key(fields[i]) end
  start_windows(fields) -- the remaining keys belong to archived records
  if less(archived, last) then delete_records(fields[2], last) end
  redis.call('XDEL', undo, last)
  budget = budget - #fields
end
return reply
