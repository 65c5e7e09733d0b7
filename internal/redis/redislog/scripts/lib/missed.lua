-- Records what the groups of other programs have skipped (see Group.Missed).

-- include lib/ids.lua: earlier, later

-- note_missed widens the range of records that a group without a catch-up stream has skipped. The
-- prefix of its key is '' on an adopted stream, where no seek could clear it.
local function note_missed(prefix, group, after, to)
  if prefix == '' then return end
  local old_after, old_to = (redis.call('GET', prefix .. group) or ''):match('^(%d+%-%d+) (%d+%-%d+)$')
  redis.call('SET', prefix .. group, earlier(after, old_after or after) .. ' ' .. later(to, old_to or to))
end
