-- A padded ID is an entry ID with leading zeros, 21 characters long, so that IDs compare as strings (see
-- paddedEntryID).

local function padded_id(id)
  if #id <= 21 and id:byte(14) == 45 then return id:sub(1, 14) .. ('0000000'):sub(#id - 13) .. id:sub(15) end
  local ms, seq = id:match('(%d+)-(%d+)')
  if #ms > 13 then ms = '9999999999999' end
  if #seq > 7 then seq = '9999999' end
  return ('0'):rep(13 - #ms) .. ms .. '-' .. ('0'):rep(7 - #seq) .. seq
end

-- first_padded_id returns the padded ID of the oldest entry of a stream, nil if it is empty.
local function first_padded_id(stream)
  local entry = redis.call('XRANGE', stream, '-', '+', 'COUNT', '1')[1]
  return entry and padded_id(entry[1])
end
