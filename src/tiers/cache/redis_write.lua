-- Applies one write if the tip is the expected one. KEYS[4] and on: the groups of blocks that it changes.
-- ARGV: expected tip, new tip, record (empty: unchanged), first day that is kept, number of announced sources, number of sources
-- to forget, number of patches; then for each patch the index of its group in KEYS, its key and itself; name and progress of each
-- announced source, and the names of the sources to forget; then for each group its
-- field in KEYS[3], newest version among its new blocks, seconds to live, number of blocks to put, number of blocks to remove,
-- key and block of each one to put, and the keys to remove.
-- Returns the tip if it is not the expected one, `unpatchable` if a patch has no block, otherwise nothing.
--
-- KEYS[3]: `TABLE:DAY` -> `NEWEST LOST`: the newest version that the group ever had, and the newest one among blocks that Redis has
-- evicted since. A group without an entry does not exist; a key with its name is a leftover.
local tip = current_tip()
if tip ~= ARGV[1] then
  return tip
end
local at = 8 + 3 * tonumber(ARGV[7])
for patch = 8, at - 1, 3 do
  if redis.call('HEXISTS', KEYS[tonumber(ARGV[patch])], ARGV[patch + 1]) == 0 then
    return 'unpatchable'
  end
end
-- Begin with a write that a full server refuses, so that nothing is applied in that case.
redis.call('HSET', KEYS[1], 'tip', ARGV[2])
if tip == UNWRITTEN then
  redis.call('HDEL', KEYS[1], 'record', 'floor', 'floor_newest')
  redis.call('UNLINK', KEYS[2], KEYS[3])
end
if ARGV[3] ~= '' then
  redis.call('HSET', KEYS[1], 'record', ARGV[3])
end

for patch = 8, at - 1, 3 do
  local group, key = tonumber(ARGV[patch]), ARGV[patch + 1]
  local parts = count_parts(group, key)
  if not parts then
    parts = 1
    redis.call('HSET', KEYS[group], part_field(key, 1), redis.call('HGET', KEYS[group], key))
    redis.call('HINCRBY', KEYS[group], PATCHED, 1)
  end
  redis.call('HSET', KEYS[group], part_field(key, parts + 1), ARGV[patch + 2], key, string.format('P%d', parts + 1))
end

for _ = 1, tonumber(ARGV[5]) do
  redis.call('HSET', KEYS[2], ARGV[at], ARGV[at + 1])
  at = at + 2
end
for _ = 1, tonumber(ARGV[6]) do
  redis.call('HDEL', KEYS[2], ARGV[at])
  at = at + 1
end

-- Calls a command on a group with `count` arguments from ARGV[at] on, in portions, because Lua's stack is small.
local function each(command, group, count)
  local last = at + count - 1
  while at <= last do
    local to = math.min(at + 999, last)
    redis.call(command, KEYS[group], unpack(ARGV, at, to))
    at = to + 1
  end
end

local function remove_parts(group, key)
  local parts = count_parts(group, key)
  for number = 1, parts or 0 do
    redis.call('HDEL', KEYS[group], part_field(key, number))
  end
  if parts and redis.call('HINCRBY', KEYS[group], PATCHED, -1) <= 0 then
    redis.call('HDEL', KEYS[group], PATCHED)
  end
end

local floor = redis.call('HMGET', KEYS[1], 'floor', 'floor_newest')
local is_new_day = false
for group = 4, #KEYS do
  local field, newest = ARGV[at], ARGV[at + 1]
  local live, puts, removes = tonumber(ARGV[at + 2]), tonumber(ARGV[at + 3]), tonumber(ARGV[at + 4])
  at = at + 5
  local entry, exists, lost = redis.call('HGET', KEYS[3], field), redis.call('EXISTS', KEYS[group]) == 1, ''
  if entry then
    local before = string.sub(entry, 1, #UNWRITTEN)
    lost = exists and string.sub(entry, #UNWRITTEN + 2) or before
    if newest < before then
      newest = before
    end
  else
    if exists then
      redis.call('UNLINK', KEYS[group])
    end
    if floor[1] and day_of(field) <= tonumber(floor[1]) then
      lost = floor[2]
    end
    is_new_day = true
  end
  if redis.call('HEXISTS', KEYS[group], PATCHED) == 1 then
    for put = 0, puts - 1 do
      remove_parts(group, ARGV[at + 2 * put])
    end
    for remove = 0, removes - 1 do
      remove_parts(group, ARGV[at + 2 * puts + remove])
    end
  end
  each('HSET', group, 2 * puts)
  each('HDEL', group, removes)
  if redis.call('EXISTS', KEYS[group]) == 1 then
    redis.call('HSET', KEYS[3], field, newest .. ' ' .. lost)
    redis.call('EXPIRE', KEYS[group], live)
  elseif lost == '' then
    -- All its blocks were removed, and none was lost.
    redis.call('HDEL', KEYS[3], field)
  else
    redis.call('HSET', KEYS[3], field, newest .. ' ' .. lost)
  end
end

-- Drop the entries of expired days, and remember in the floor that some were dropped.
if is_new_day then
  local kept, days = tonumber(ARGV[4]), redis.call('HGETALL', KEYS[3])
  for index = 1, #days, 2 do
    local day = day_of(days[index])
    if day < kept then
      redis.call('HDEL', KEYS[3], days[index])
      if not floor[1] or day > tonumber(floor[1]) then
        floor[1] = string.format('%d', day)
      end
      local newest = string.sub(days[index + 1], 1, #UNWRITTEN)
      if not floor[2] or newest > floor[2] then
        floor[2] = newest
      end
      redis.call('HSET', KEYS[1], 'floor', floor[1], 'floor_newest', floor[2])
    end
  end
end
redis.call('HSET', KEYS[1], 'sources', redis.call('HLEN', KEYS[2]), 'days', redis.call('HLEN', KEYS[3]))
return false
