// The Lua scripts of the cache. cache/backend/contract.ts specifies each script.
//
// An entry has up to three keys, all in one Cluster slot. The first key holds the entry's text, which is the cached
// value with a header. The key `:load` holds the ticket. The key `:writes` is a hash for strong writes, which are
// writes in a namespace with the consistency 'strong'. The hash has these fields:
// - One marker for each running write. The field's name is the id of the write. The scripts call this id `token`, but
//   it is not a fencing token. The field's value is the time at which the marker expires.
// - `lock` names the write that has locked the entry.
// - `next` names the first write that is waiting for the lock.
import { NEXT_WRITER_MS, RECENT_TAGS_MAX, SAME_COUNTER_MAX, SHAPES_MAX } from '../../../cache/backend/contract.js'
import { scriptOf } from '../driver/script.js'

const HELPERS = `
local call = redis.call
local function digits(number) return string.format('%.0f', number) end
local function clock()
  local time = call('TIME')
  return time[1] * 1000 + math.floor(time[2] / 1000)
end
local function startsWith(text, start) return string.sub(text, 1, #start) == start end
-- Hex digits that differ for each key and microsecond. math.random repeats itself in scripts before Redis 7.
local function unique(key, length)
  local time = call('TIME')
  return string.sub(redis.sha1hex(key .. time[1] .. '.' .. time[2]), 1, length)
end
local function startCounter(key)
  local value = digits(1e14 + tonumber(unique(key, 12), 16))
  call('SET', key, value)
  return value
end
`

/**
 * Removes expired markers from the hash `:writes`, and sets the hash to expire with its latest marker. Returns whether
 * any marker is left.
 */
const PRUNE = `
local function prune(writes, now)
  local fields, last = call('HGETALL', writes), 0
  for i = 1, #fields, 2 do
    if fields[i] ~= 'lock' and fields[i] ~= 'next' then
      local expiry = tonumber(fields[i + 1])
      if expiry <= now then call('HDEL', writes, fields[i]) else last = math.max(last, expiry) end
    end
  end
  if #fields > 0 then call('PEXPIREAT', writes, digits(math.max(last, now + ${NEXT_WRITER_MS}))) end
  return last > 0
end
`

/** The epoch of a namespace expires if no process has read it for this long. */
const EPOCH_MS = 30 * 86_400_000

/**
 * Keys:
 * - The number of the last invalidation message.
 * - The history: a digest of the servers' identities, which changes with a restart or a failover.
 * - The epoch of the whole cache.
 * - The epochs to read.
 *
 * Arguments: the servers' identity, another form of that identity, the history that the caller last saw, the message
 * number that the caller last saw, and whether the caller suspects a restart.
 *
 * The script must also work at maxmemory, where Redis refuses SET but allows DEL. Once Redis has allowed a script's
 * first write, it allows all further writes of that script. So a DEL comes before each SET.
 */
const STATUS = `
local sequence = call('GET', KEYS[1])
if not sequence then
  call('DEL', KEYS[1])
  sequence = startCounter(KEYS[1])
end
local function digest(identity) return identity == '' and '' or string.sub(redis.sha1hex(identity), 1, 16) end
local history, stored = digest(ARGV[1]), call('GET', KEYS[2])
local hasMoved = ARGV[3] ~= '' and ARGV[3] ~= history
local lostMessages = ARGV[4] - sequence
local cleared = 0
if history ~= '' and (hasMoved or (stored ~= history and stored ~= digest(ARGV[2]))) then
  cleared = call('DEL', KEYS[3])
  call('SET', KEYS[2], history)
elseif ARGV[5] == 'true' or (lostMessages > 0 and lostMessages < ${SAME_COUNTER_MAX}) then
  cleared = call('DEL', KEYS[3])
end
local answer = { digits(clock()), sequence, history, cleared }
for i = 4, #KEYS do
  local key, isOfCache = KEYS[i], KEYS[i] == KEYS[3]
  local epoch = call('GET', key)
  if not epoch or (not isOfCache and call('PTTL', key) < ${EPOCH_MS - 86_400_000}) then
    epoch = epoch or unique(key, 8)
    call('DEL', key)
    if isOfCache then call('SET', key, epoch) else call('SET', key, epoch, 'PX', '${EPOCH_MS}') end
  end
  answer[i + 1] = epoch
end
return answer
`

/**
 * Keys: the text, ticket and writes of each entry. Arguments: token, timeout, then one prefix for each entry. If the
 * caller has read a text that it cannot use, such as an expired value, the prefix is the start of that text. The script
 * treats a text with that prefix as missing.
 */
const CLAIM = `${PRUNE}
local now, own, answers = clock(), ARGV[1] .. ' ', {}
for i = 1, #KEYS / 3 do
  local load, unusable = KEYS[3 * i - 1], ARGV[2 + i]
  local text, ticket = unpack(call('MGET', KEYS[3 * i - 2], load))
  if text and string.find(text, '^[123] ') and (unusable == '' or not startsWith(text, unusable)) then
    answers[i] = { 'cached', text }
  elseif prune(KEYS[3 * i], now) then
    answers[i] = { 'writing' }
  elseif ticket and not startsWith(ticket, own) then
    answers[i] = { 'loading', ticket }
  else
    call('SET', load, own .. digits(now), 'PX', ARGV[2])
    answers[i] = { 'granted', digits(now) }
  end
end
return answers
`

/** Does the same as `withOtherShapes` in cache/backend/entry.ts. Returns the text to store and its expiry. */
const BUNDLE = `
local function shapeOf(text)
  local format = string.match(text, '^1 ') or string.match(text, '^2 %S+ ')
  return format, format and string.match(text, '^%S+ %d+ [^ &]*(%S*) ', #format + 1)
end
local function withOtherShapes(entry, added, expiry, now)
  local stored = call('MGET', entry)[1]
  if not stored then return added, expiry end
  local format, fingerprint = shapeOf(added)
  local parts, last = {}, tonumber(expiry)
  local function keep(text, expiresAt)
    local other, otherPrint = shapeOf(text)
    if not otherPrint or expiresAt <= now or #parts + 1 == ${SHAPES_MAX} then return end
    if other == format and (otherPrint == fingerprint or otherPrint == '') then return end
    parts[#parts + 1] = digits(expiresAt) .. ' ' .. #text .. ' ' .. text
    last = math.max(last, expiresAt)
  end
  if not startsWith(stored, '3 ') then keep(stored, now + call('PTTL', entry)) else
    local at = 3
    while true do
      local expiresAt, length, start = string.match(stored, '^(%d+) (%d+) ()', at)
      if not start or start + length > #stored + 1 then break end
      at = start + length
      keep(string.sub(stored, start, at - 1), tonumber(expiresAt))
    end
  end
  if #parts == 0 then return added, expiry end
  return '3 ' .. expiry .. ' ' .. #added .. ' ' .. added .. table.concat(parts), digits(last)
end
`

/**
 * Keys: text and ticket of each entry. Arguments: ticket, text and expiry of each entry.
 *
 * The SET comes before the DEL, so that Redis refuses the new entry when it has reached maxmemory. Redis checks that
 * limit only at a script's first write. If the DEL came first, Redis would allow the DEL, and then the SET too.
 */
const FILL = `${BUNDLE}
local now, answers = clock(), {}
for i = 1, #KEYS / 2 do
  local entry, load, expiry = KEYS[2 * i - 1], KEYS[2 * i], ARGV[3 * i]
  answers[i] = 0
  if call('GET', load) == ARGV[3 * i - 2] then
    if tonumber(expiry) > now then
      local text, last = withOtherShapes(entry, ARGV[3 * i - 1], expiry, now)
      call('SET', entry, text, 'PXAT', last)
      answers[i] = 1
    else
      call('DEL', entry)
    end
    call('DEL', load)
  end
end
return answers
`

/** Keys: the tickets. Argument: the token. */
const ABANDON = `
for _, load in ipairs(KEYS) do
  if startsWith(call('GET', load) or '', ARGV[1] .. ' ') then call('DEL', load) end
end
return {}
`

/**
 * The hash of recent tag invalidations expires this long after its last update. For each invalidation, it holds the
 * value of the tag counter and the SHA-1 of the tag's key.
 */
const RECENT_TAGS_MS = 600_000

/**
 * Keys: the tag counter, the hash of recent tag invalidations, then the tags. Arguments: the ttl of the tags in ms, and
 * the value that the counter had before the caller's load.
 *
 * Every invalidation of a tag increments the tag counter. If a tag has no key in Redis, the script has to find out
 * whether the tag was invalidated during the load. So it looks up each increment since the start of the load in the
 * hash. An increment can be missing there, for example because Holdfast 0.2 does not write to the hash. The script then
 * assumes that the tag was invalidated.
 */
const TAG_VERSIONS = `
local counter = call('GET', KEYS[1]) or startCounter(KEYS[1])
local function invalidatedAfter(since)
  if since > tonumber(counter) then return false end
  local tags = {}
  for number = since + 1, tonumber(counter) do
    local recent = call('HGET', KEYS[2], digits(number % ${RECENT_TAGS_MAX})) or ''
    if not startsWith(recent, digits(number) .. ' ') then return false end
    tags[string.sub(recent, -40)] = true
  end
  return tags
end
local answer, later = { counter }
for i = 3, #KEYS do
  local version = call('GET', KEYS[i])
  if not version then
    if later == nil then later = invalidatedAfter(tonumber(ARGV[2])) end
    version = later and not later[redis.sha1hex(KEYS[i])] and ARGV[2] or counter
  end
  if call('PTTL', KEYS[i]) < tonumber(ARGV[1]) then call('SET', KEYS[i], version, 'PX', ARGV[1]) end
  answer[i - 1] = version
end
return answer
`

/** Keys: the entry's text, ticket and writes. Arguments: token, timeout, and whether to lock. */
const BEGIN_WRITE = `${PRUNE}
local now, writes, token = clock(), KEYS[3], ARGV[1]
-- This deletes nothing. Redis allows it at maxmemory, and then allows the rest of the script too.
call('HDEL', writes, '')
if ARGV[3] == 'true' then
  local holder, line = unpack(call('HMGET', writes, 'lock', 'next'))
  if holder ~= token then
    local waiter, waitsUntil = string.match(line or '', '^(%S+) (%d+)$')
    if waiter and waiter ~= token and tonumber(waitsUntil) > now then return 0 end
    if holder and tonumber(call('HGET', writes, holder) or 0) > now then
      call('HSET', writes, 'next', token .. ' ' .. digits(now + ${NEXT_WRITER_MS}))
      return 0
    end
    call('HSET', writes, 'lock', token)
    call('HDEL', writes, 'next')
  end
end
call('HSET', writes, token, digits(now + ARGV[2]))
prune(writes, now)
call('DEL', KEYS[1], KEYS[2])
return 1
`

/**
 * Runs a list of steps. For each step, the script takes the next argument as the step's kind, and then takes the keys
 * and arguments which that kind needs.
 *
 * Invalidations must also work at maxmemory, where Redis checks only a script's first write. So every step begins with
 * a write that Redis allows on a full server.
 *
 * The step 'publish' increments `counter`, and then publishes a message. If the Redis user that runs the script lacks
 * the right to publish, the script ignores the error. Other processes get no message, but they still notice the
 * invalidation when they next read `counter`.
 */
const INVALIDATE = `${PRUNE}
local keysTaken, argsTaken = 0, 0
local function key() keysTaken = keysTaken + 1 return KEYS[keysTaken] end
local function arg() argsTaken = argsTaken + 1 return ARGV[argsTaken] end
local function increment(counter)
  if argsTaken <= 2 then call('PERSIST', counter) end
  local value = call('INCR', counter)
  return value == 1 and startCounter(counter) or digits(value)
end

while argsTaken < #ARGV do
  local kind = arg()
  if kind == 'entry' then
    call('DEL', key(), key())
  elseif kind == 'publish' then
    local counter, names = key(), arg()
    -- Without the right to publish, readers still notice that the number has grown.
    redis.pcall('PUBLISH', counter, increment(counter) .. ' ' .. names)
  elseif kind == 'tag' then
    local tag, counter, recent = key(), key(), key()
    local number = increment(counter)
    call('SET', tag, number, 'XX', 'KEEPTTL')
    call('HSET', recent, digits(number % ${RECENT_TAGS_MAX}), number .. ' ' .. redis.sha1hex(tag))
    call('PEXPIREAT', recent, digits(clock() + ${RECENT_TAGS_MS}))
  elseif kind == 'epoch' then
    call('DEL', key())
  elseif kind == 'checkpoint' then
    local checkpoint, from, to = key(), arg(), arg()
    -- The checkpoint expires a day after its last follower has stopped.
    call('EXPIRE', checkpoint, 86400)
    if (call('GET', checkpoint) or '') == from then call('SET', checkpoint, to, 'EX', 86400) end
  elseif kind == 'end-write' then
    call('DEL', key(), key())
    local writes, token, keepMarker = key(), arg(), arg()
    if call('HGET', writes, 'lock') == token then call('HDEL', writes, 'lock') end
    if keepMarker ~= 'true' then call('HDEL', writes, token) end
    prune(writes, clock())
  elseif kind == 'replace' then
    local entry, format, fingerprint, version, tags, ttl, payload = key(), arg(), arg(), arg(), arg(), arg(), arg()
    call('DEL', key())
    local text = call('MGET', entry)[1] or ''
    local kept, freshUntil, old, oldTags =
      string.match(startsWith(text, format) and text or '', '^([^ ]+ (%d+) [^ ]* )(%d+) ([^\\n]*)\\n', #format + 1)
    if kept and (string.match(kept, '&%S*') or '') ~= fingerprint then kept = nil end
    -- Versions are compared as text, because a Lua number cannot hold 64 bits.
    local isOutdated = kept and (#old > #version or (#old == #version and old > version))
    if not isOutdated then
      if kept and old ~= version and oldTags == tags and tonumber(freshUntil) <= clock() + ttl then
        call('SET', entry, format .. kept .. version .. ' ' .. tags .. '\\n' .. payload, 'XX', 'KEEPTTL')
      else
        call('DEL', entry)
      end
    end
  end
end
return {}
`

/**
 * Does the steps 'entry' and 'publish' of `INVALIDATE` for a single entry. This is the most common write, so it has its
 * own, faster script. The script defines the Lua helpers only in the rare case that the message counter is missing.
 */
const INVALIDATE_ONE = `
redis.call('DEL', KEYS[1], KEYS[2])
local number = string.format('%.0f', redis.call('INCR', KEYS[3]))
if number == '1' then ${HELPERS} number = startCounter(KEYS[3]) end
redis.pcall('PUBLISH', KEYS[3], number .. ' ' .. ARGV[1])
return {}
`

export const cacheScripts = {
  invalidateOne: scriptOf(INVALIDATE_ONE),
  status: scriptOf(HELPERS + STATUS),
  claim: scriptOf(HELPERS + CLAIM),
  fill: scriptOf(HELPERS + FILL),
  abandon: scriptOf(HELPERS + ABANDON),
  tagVersions: scriptOf(HELPERS + TAG_VERSIONS),
  beginWrite: scriptOf(HELPERS + BEGIN_WRITE),
  invalidate: scriptOf(HELPERS + INVALIDATE),
  probe: scriptOf("return redis.call('DEL', KEYS[1])"),
}
