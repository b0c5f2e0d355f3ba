-- Reads record and blocks atomically, up to a limit in bytes. KEYS[4] and on: the groups of blocks that may exist, by day.
-- ARGV: where in their keys the field of KEYS[3] begins, limit in bytes after which no further group is read, 'all' or 'some'; then,
-- for 'some', the keys of the blocks.
-- Returns tip, record, floor, newest version below the floor, the day where the next piece begins (empty if this is the last),
-- and for each group: its day, its entry in KEYS[3], whether its key exists, and its blocks (keys and blocks for 'all', otherwise
-- one value for each requested key). The parts of a patched block follow its value.
local tip = current_tip()
if tip == UNWRITTEN then
  return {}
end
local name, limit, all = tonumber(ARGV[1]), tonumber(ARGV[2]), ARGV[3] == 'all'

-- Puts the parts of each patched block behind its value. `found`: the reply of HGETALL for 'all', which has the parts, or of HMGET.
local function with_parts(group, found)
  local blocks, fields, step = {}, {}, all and 2 or 1
  for index = 2, all and #found or 0, 2 do
    fields[found[index - 1]] = found[index]
  end
  for index = step, #found, step do
    local key, value = all and found[index - 1] or ARGV[index + 3], found[index]
    if string.sub(key, 1, 1) ~= PATCHED then
      if all then
        blocks[#blocks + 1] = key
      end
      blocks[#blocks + 1] = value
      for number = 1, parts_in(value) or 0 do
        local field = part_field(key, number)
        blocks[#blocks + 1] = fields[field] or redis.call('HGET', KEYS[group], field)
      end
    end
  end
  return blocks
end

local groups, bytes, rest = {}, 0, ''
for group = 4, #KEYS do
  local field = string.sub(KEYS[group], name)
  local entry = redis.call('HGET', KEYS[3], field)
  if entry and bytes >= limit then
    rest = string.format('%d', day_of(field))
    break
  end
  if entry then
    local blocks, exists = {}, 1
    if all then
      blocks = redis.call('HGETALL', KEYS[group])
      if #blocks == 0 then
        exists = 0
      end
    else
      exists = redis.call('EXISTS', KEYS[group])
      for first = 4, #ARGV, 1000 do
        local some = redis.call('HMGET', KEYS[group], unpack(ARGV, first, math.min(first + 999, #ARGV)))
        for index = 1, #some do
          blocks[#blocks + 1] = some[index]
        end
      end
    end
    if redis.call('HEXISTS', KEYS[group], PATCHED) == 1 then
      blocks = with_parts(group, blocks)
    end
    for index = 1, #blocks do
      if blocks[index] then
        bytes = bytes + #blocks[index]
      end
    end
    groups[#groups + 1] = {string.format('%d', day_of(field)), entry, exists, blocks}
  end
end
local fields = redis.call('HMGET', KEYS[1], 'record', 'floor', 'floor_newest')
return {tip, fields[1], fields[2], fields[3], rest, groups}
