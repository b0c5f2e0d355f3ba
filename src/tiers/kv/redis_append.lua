-- Appends a chunk if the tip is its predecessor. KEYS[4]: the chunk's key.
-- ARGV: predecessor, id, mq offset, entry in the chunk index, the chunk, number of changed sources; then name and progress of
-- each changed source, and the names of the sources to forget.
-- Returns the tip if it is not the predecessor, otherwise nothing.
local tip = current_tip()
if tip ~= ARGV[1] then
  return tip
end
-- Begin with a write that a full server refuses, so that nothing is applied in that case.
redis.call('SET', KEYS[4], ARGV[5])
if tip == UNWRITTEN then
  redis.call('UNLINK', KEYS[1], KEYS[2], KEYS[3])
  redis.call('HSET', KEYS[1], 'oldest', UNWRITTEN)
end
redis.call('ZADD', KEYS[3], 0, ARGV[4])
local forget = 7 + 2 * tonumber(ARGV[6])
for at = forget, #ARGV do
  redis.call('HDEL', KEYS[2], ARGV[at])
end
for at = 7, forget - 1, 2 do
  redis.call('HSET', KEYS[2], ARGV[at], ARGV[at + 1])
end
redis.call('HSET', KEYS[1], 'tip', ARGV[2], 'offset', ARGV[3],
  'sources', redis.call('HLEN', KEYS[2]), 'chunks', redis.call('ZCARD', KEYS[3]))
return false
