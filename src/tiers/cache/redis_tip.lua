-- Shared by all scripts of the cache. As in those of kv, commands get their keys from KEYS itself, not from variables: some services
-- refuse a script that does otherwise. KEYS[1]: tip and record, KEYS[2]: the announced sources, KEYS[3]: the days that have blocks.
-- Tips are strings of a fixed length, so that their byte order is their order; Lua's numbers hold only 53 bits.
local UNWRITTEN = '00000000000000000000.00000000000000000000'

-- The partition's tip. KEYS[1] stores the sizes of the other two: if Redis has evicted one of them, the partition counts as
-- empty, and the owner writes everything again.
local function current_tip()
  local fields = redis.call('HMGET', KEYS[1], 'tip', 'sources', 'days')
  if fields[1] and redis.call('HLEN', KEYS[2]) == tonumber(fields[2])
      and redis.call('HLEN', KEYS[3]) == tonumber(fields[3]) then
    return fields[1]
  end
  return UNWRITTEN
end

-- The day in a field of KEYS[3], `TABLE:DAY`.
local function day_of(field)
  return tonumber(string.sub(field, 18))
end

-- A patched block has `P` and the number of its parts in its own field, which is an error to versions that know no patches. The parts are
-- the block and its patches. The field PATCHED counts such blocks in a group. No partition key begins as these fields do.
local PATCHED = '\255'

local function part_field(key, number)
  return PATCHED .. string.format('%d:', number) .. key
end

-- No block is this short.
local MARKER_BYTES = 16

-- Nil for a plain block, and for none.
local function parts_in(value)
  return value and #value < MARKER_BYTES and tonumber(string.sub(value, 2)) or nil
end

-- The length is checked first, so that no block is copied.
local function count_parts(group, key)
  return parts_in(redis.call('HSTRLEN', KEYS[group], key) < MARKER_BYTES and redis.call('HGET', KEYS[group], key))
end
