// The operations of protocol/protocol.ts in Lua, with the same names. For an acquire, a renewal or a release, a script
// first tries a fast path (scripts.ts). The fast path handles only simple keys. The code here takes over if the key has
// a queue, ended claims, a revocation, meta, a watcher or a limit. reply.ts reads the answers.
import { ALLOW_WRITES } from './lua-full.js'
import { RECORD } from './lua-record.js'

/**
 * The functions that the operations share. The script must first define `keep`, which says for how many ms an ended
 * claim is remembered.
 */
export const GENERAL = `${RECORD}${ALLOW_WRITES}
-- ioredis 6 reads integers near 2^53 wrong by one, so those are sent as text.
local function exact(number)
  return number > 9007199254740900 and string.format('%.0f', number) or number
end

local function msUntil(time) return math.max(0, math.ceil((time - now) / 1000)) end

local function isHeldExclusively(s) return s.main[CLAIM] ~= '' and now < s.main[EXPIRES] end
local function isHeld(s) return isHeldExclusively(s) or size(s.shared) > 0 end
local function holdersOf(s) return isHeldExclusively(s) and { s.main } or all(s.shared) end

local function leaseOf(s, claim)
  if not isHeldExclusively(s) then return find(s.shared, claim) end
  return s.main[CLAIM] == claim and s.main or nil
end

local function hasEnded(s, claim) return s.last == claim or find(s.ended, claim) ~= nil end

-- Whether this claim released the key last. A repeated release or handover then gets the same answer again.
local function wasReleased(s, claim)
  local entry = find(s.ended, claim)
  return s.last == claim and not (entry and entry[FORCED] ~= 0)
end

-- 0: expired, -1: taken, -2: revoked, -3: released.
local function whyLost(s, claim)
  if s.main[CLAIM] == claim then return s.main[REVOKED] ~= 0 and -2 or 0 end
  local entry = find(s.ended, claim)
  if entry then return entry[FORCED] ~= 0 and -2 or -3 end
  if s.last == claim then return -3 end
  return s.main[CLAIM] == '' and 0 or -1
end

local function leaveQueue(s, claim)
  local waiter = find(s.queue, claim)
  if not waiter then return end
  if s.reserved ~= 0 and waiter == first(s.queue) then s.reserved = 0 end
  remove(s.queue, waiter)
end

-- Removes a claim from the queue, and ends its lease if it has one.
local function endClaim(s, claim)
  local main, shared = s.main, find(s.shared, claim)
  leaveQueue(s, claim)
  if main[CLAIM] == claim then main[CLAIM], main[EXPIRES], main[REVOKED], s.last = '', 0, 0, claim
  elseif shared then
    remove(s.shared, shared)
    s.last = claim
  end
end

-- Ends a claim and remembers it, so that a late acquire of it is refused (G6).
local function forget(s, claim, forced, answer)
  local earlier = find(s.ended, claim)
  if earlier then remove(s.ended, earlier) end
  add(s.ended, { claim, now + math.max(keep, 2 * s.ttl) * 1000, forced, answer })
  endClaim(s, claim)
end

-- Reserves a free key for the first waiter, for one of its poll intervals. Drops a waiter that has let its reservation
-- pass, and all waiters that have stopped polling.
local function passTurn(s)
  if size(s.queue) == 0 or isHeld(s) then return end
  local before = first(s.queue)
  if s.reserved ~= 0 and now >= s.reserved then remove(s.queue, before) end
  sweep(s.queue)
  local waiter = first(s.queue)
  if not waiter then s.reserved = 0
  elseif waiter ~= before or s.reserved == 0 then s.reserved = now + waiter[POLL] * 1000 end
end

-- Wakes the waiter, or else the watchers outside the queue. Clients of every version expect a number after the "!".
local function wake(s, waiter)
  if waiter then
    redis.call('PUBLISH', waiter[CHANNEL] ~= '' and waiter[CHANNEL] or s.key, '!0 ' .. waiter[CLAIM])
  elseif s.watched ~= 0 then
    s.watched = 0
    redis.call('PUBLISH', s.key, '*')
  end
end

-- An indexed queue remembers that its first waiters have room and were woken: queue.woken waiters before queue.cursor.
-- That stays true while all waiters have the same limit and none has expired. Returns the number of holders and woken
-- waiters, the smallest of their limits, and whether the queue can remember.
local function placesTaken(s, limit)
  local queue = s.queue
  local common = queue.count > 0 and next(queue.limits)
  local remembers = common and not next(queue.limits, common) and (limit or common) == common and not oneExpired(queue)
  if not remembers then queue.cursor, queue.woken = 0, 0 end
  local places = math.min(smallestLimit(s.shared), queue.woken > 0 and common or math.huge)
  return size(s.shared) + queue.woken, places, remembers
end

local function wakeWaitersWithRoom(s)
  local queue = s.queue
  if size(queue) == 0 or isHeldExclusively(s) then return end
  local count, places, remembers = placesTaken(s)
  for waiter, after in each(queue, queue.cursor) do
    if waiter[EXPIRES] > now then
      count, places = count + 1, math.min(places, waiter[WAITER_LIMIT] or 1)
      if count > places then return end
      wake(s, waiter)
      if remembers and after then queue.cursor, queue.woken = after, queue.woken + 1 end
      if count == places then return end
    end
  end
end

-- Passes the turn after a claim has ended.
local function freed(s)
  if isHeldExclusively(s) then return end
  passTurn(s)
  if size(s.queue) == 0 then wake(s) else wakeWaitersWithRoom(s) end
end
`

/**
 * Lua code that returns the function for one acquire. `i` is the position of that acquire in its batch. The function
 * answers `{ code, token, replaced }`. A refusal adds the remaining ms and the name of the holder. The script must
 * first define `holder`, `ttl` and `nextToken`.
 */
export const ACQUIRE = `
local function refusal(s, because)
  local token, isShared = exact(s.main[TOKEN]), size(s.shared) > 0
  if isHeldExclusively(s) then return { because, token, -1, msUntil(s.main[EXPIRES]), s.main[HOLDER] } end
  local oldest = first(isShared and s.shared or s.queue)
  if not oldest then return { because, token, -1, 0, '' } end
  return { because, token, -1, msUntil(isShared and soonest(s.shared) or s.reserved), oldest[HOLDER] }
end

-- The holders, the waiters ahead of the claim and the claim itself must not outnumber the smallest of their limits.
local function hasRoom(s, claim, limit)
  if isHeldExclusively(s) then return false end
  local queue, count, places = s.queue, placesTaken(s, limit)
  local own = queue.woken > 0 and cellOf(queue, find(queue, claim) or false)
  if own and own.at < queue.cursor then return count <= places end
  count, places = count + 1, math.min(places, limit)
  if count > places then return false end
  for waiter in each(queue, queue.cursor) do
    if waiter[CLAIM] == claim then break end
    if waiter[EXPIRES] > now then count, places = count + 1, math.min(places, waiter[WAITER_LIMIT] or 1) end
    if count > places then return false end
  end
  return true
end

local poll, channel = string.match(ARGV[4], '^(%d+) ?(.*)$')
poll = tonumber(poll)

-- A claim keeps its place for two poll intervals.
local function joinQueue(s, claim, limit)
  local waiter = find(s.queue, claim)
  if not waiter then
    waiter = { claim, holder, now }
    sweep(s.queue)
    add(s.queue, waiter)
  end
  waiter[POLL], waiter[EXPIRES], waiter[CHANNEL] = poll, now + 2000 * poll, channel
  if limit > 1 then waiter[7], waiter[8], waiter[WAITER_LIMIT] = 0, 0, limit else waiter[WAITER_LIMIT] = nil end
  changed(s.queue, waiter)
end

local function decide(s, claim, limit, floor, meta, restores)
  local own, expires = leaseOf(s, claim), now + ttl * 1000
  if own then
    if own[REVOKED] ~= 0 then return refusal(s, -4) end
    own[TOKEN], own[EXPIRES] = math.max(own[TOKEN], floor), math.max(own[EXPIRES], expires)
    changed(s.shared, own)
    return { 1, exact(own[TOKEN]) }
  end
  if not hasRoom(s, claim, limit) then
    local answer = refusal(s, isHeld(s) and -1 or -2)
    if poll > 0 then joinQueue(s, claim, limit) end
    return answer
  end
  local token = nextToken(s.main[TOKEN], floor, restores)
  if token > 9007199254740991 then return { -8 } end
  s.ttl, s.changes, s.reserved = ttl, s.changes + 1, 0
  leaveQueue(s, claim)
  sweep(s.ended)
  s.main = { claim, holder, now, token, expires, 0, limit, meta }
  if limit > 1 then
    add(s.shared, s.main)
    s.main = { '', holder, now, token, 0, 0, 1, meta }
  end
  return { 1, exact(token) }
end

return function(key, v, isWhole, claim, i)
  local rangesBefore, s, foreign = rangesRead, stateOf(key, v, isWhole)
  if not s then return { -9, foreign } end
  if hasEnded(s, claim) then return refusal(s, -3) end
  local text = ARGV[5 + #KEYS + i] or ''
  local rare = (text == '' and {}) or (tonumber(text) and { floor = tonumber(text) })
    or (string.sub(text, 1, 1) == '=' and { replaces = string.sub(text, 2) }) or cjson.decode(text)
  local replaced, reservedBefore, waitersBefore = -1, s.reserved, size(s.queue)
  if rare.replaces then
    replaced = (leaseOf(s, rare.replaces) or wasReleased(s, rare.replaces)) and 1 or 0
    endClaim(s, rare.replaces)
    -- This is how a schedule records the outcome of a run.
    if replaced == 1 and rare.meta then allowWrites(key) end
  end
  passTurn(s)
  local mayHaveRoom = rare.replaces or s.reserved ~= reservedBefore
  local answer = decide(s, claim, rare.limit or 1, rare.floor or 0, rare.meta or '', rare.restores)
  if answer[1] == -8 then return answer end
  answer[3] = replaced
  if mayHaveRoom then wakeWaitersWithRoom(s) end
  -- If many gaps and expired entries were skipped, the write spares the next call that work.
  local hasSkippedMany = rangesRead - rangesBefore > 16
  if answer[1] == 1 or poll > 0 or mayHaveRoom or size(s.queue) ~= waitersBefore or hasSkippedMany then save(s) end
  return answer
end
`

export const RENEW = `
-- A local handover: the claim takes over from the holder, with the token that was skipped for it.
local function handOver(s, claim, token, previous)
  local main = s.main
  if main[CLAIM] ~= previous or not isHeldExclusively(s) or main[REVOKED] ~= 0 then return false end
  if token <= main[TOKEN] then return false end
  main[CLAIM], main[TOKEN], main[GRANTED], main[META] = claim, token, now, ''
  s.last, s.changes = previous, s.changes + 1
  sweep(s.ended)
  return true
end

return function(key, v, isWhole, claim, i)
  local s = stateOf(key, v, isWhole)
  if not s then return -9 end
  local rare = ARGV[2 + #KEYS + i] or ''
  local token, previous = string.match(rare, '^(%d+) (.*)$')
  local known = not previous or s.main[CLAIM] == claim or hasEnded(s, claim)
    or handOver(s, claim, tonumber(token), previous)
  local lease = leaseOf(s, claim)
  if not lease then return whyLost(s, known and claim or previous) end
  if lease[REVOKED] ~= 0 then return -2 end
  s.ttl = tonumber(ARGV[1])
  local expires = now + s.ttl * 1000
  if rare ~= 'last' then expires = math.max(expires, lease[EXPIRES]) end
  -- If the lease is shortened, the first waiter has to learn the new expiry.
  if expires < lease[EXPIRES] then wake(s, first(s.queue)) end
  lease[EXPIRES] = expires
  changed(s.shared, lease)
  allowWrites(key)
  save(s)
  return 1
end
`

export const RELEASE = `
return function(key, v, isWhole, claim)
  local s, foreign = stateOf(key, v, isWhole)
  if not s then return { -9, foreign } end
  if not leaseOf(s, claim) then return wasReleased(s, claim) and 1 or whyLost(s, claim) end
  endClaim(s, claim)
  freed(s)
  allowWrites(key)
  save(s)
  return 1
end
`

export const WITHDRAW = `
local s, foreign = read(KEYS[1])
if not s then return { -9, foreign } end
sweep(s.ended)
forget(s, ARGV[1], 0)
freed(s)
allowWrites(s.key)
write(s)
return 1
`

/** The state as `inspect` shows it; false for a key that was never granted and has no queue. */
const DESCRIBE = `
local function msSince(time) return math.max(0, math.floor((now - time) / 1000)) end

local function describe(s)
  if s.changes == 0 and size(s.queue) == 0 then return false end
  local held, oldest, waiters, holders = isHeld(s), first(s.shared) or s.main, {}, {}
  local expires = isHeldExclusively(s) and s.main[EXPIRES] or 0
  for _, waiter in ipairs(all(s.queue)) do
    if waiter[EXPIRES] > now then waiters[#waiters + 1] = { waiter[HOLDER], msSince(waiter[SINCE]) } end
  end
  for i, lease in ipairs(all(s.shared)) do
    expires = math.max(expires, lease[EXPIRES])
    holders[i] = { lease[HOLDER], lease[CLAIM], exact(lease[TOKEN]), lease[LIMIT], msSince(lease[GRANTED]),
      msUntil(lease[EXPIRES]), lease[META] }
  end
  return { held and 1 or 0, oldest[HOLDER], oldest[CLAIM], exact(s.main[TOKEN]), s.ttl,
    msUntil(expires), held and msSince(oldest[GRANTED]) or 0, s.changes,
    held and oldest[REVOKED] or 0, oldest[META], waiters, holders }
end
`

/**
 * The arguments are `force` and a unique id of the call. If the answer is lost, a client may resend the call. By then
 * the key may have a new holder, whose lease must not be revoked. So the script stores the id and the answer in the
 * record's list of ended claims. A resent call gets the stored answer and revokes nothing.
 */
export const REVOKE = `${DESCRIBE}
local s, foreign = read(KEYS[1])
if not s then return { -9, foreign } end
local earlier = find(s.ended, ARGV[2])
if earlier then return earlier[ANSWER] end
if not isHeld(s) then return 0 end
loadAll(s)
local before = describe(s)
forget(s, ARGV[2], 0, before)
if ARGV[1] == '1' then
  sweep(s.ended)
  for _ = 1, #holdersOf(s) do forget(s, holdersOf(s)[1][CLAIM], 1) end
  freed(s)
else
  for _, lease in ipairs(holdersOf(s)) do lease[REVOKED] = 1 end
end
allowWrites(s.key)
write(s)
return before
`

/** A key is in use if it has a holder or a waiter. By default, `list` shows only such keys. */
const IS_IN_USE = `
local function isInUse(s)
  if isHeld(s) then return true end
  for waiter in each(s.queue) do if waiter[EXPIRES] > now then return true end end
end
`

/** Describes each key. If the argument is `in use`, a key without a holder or a waiter is answered with false. */
export const INSPECT = `${DESCRIBE}${IS_IN_USE}
local out = {}
for i = 1, #KEYS do
  local s, foreign = read(KEYS[i])
  out[i] = s and (ARGV[1] ~= 'in use' or isInUse(s)) and describe(s) or (foreign and { -9, foreign }) or false
end
return out
`

/** One step of SCAN that returns only the names of records. Arguments: as for INSPECT, then those of SCAN. */
export const SCAN = `${IS_IN_USE}
local page, names = redis.call('SCAN', unpack(ARGV, 2)), {}
for _, key in ipairs(page[2]) do
  local v, isWhole = peek(key)
  -- The error of a key without permission is reported when its record is read.
  local isListed = type(v) == 'table'
  local kind = not isListed and #v >= 47 and string.byte(v)
  if kind == 0xF1 then
    isListed = ARGV[1] ~= 'in use' or now < struct.unpack('>xd', v)
  elseif kind == 0xF2 or kind == 0xF3 then
    isListed = ARGV[1] ~= 'in use' or isInUse(read(key, v, isWhole))
  end
  if isListed then names[#names + 1] = key end
end
return { page[1], names }
`

/**
 * Marks the key as watched. When a watched key is freed and its queue is empty, a wake-up is published on the key's
 * channel. If the claim is in the queue, this script does nothing, because queued claims get their own wake-ups.
 */
export const WATCH = `
local s = read(KEYS[1])
if s and s.watched == 0 and not find(s.queue, ARGV[1]) then
  s.watched = 1
  write(s)
end
return 1
`

/**
 * Deletes the records of free keys that were unused for the given number of ms. A record is kept while one of its
 * waiters or ended claims has not expired. It is also kept while its token, a timestamp, is ahead of the clock.
 */
export const PRUNE = `
local count, older = 0, tonumber(ARGV[1])
for i = 1, #KEYS do
  local s = read(KEYS[i])
  if s then loadAll(s) end
  if s and s.changes > 0 and not isHeld(s) and latest(s.queue, latest(s.ended, s.main[TOKEN])) <= now
    and (older == 0 or s.ttl + retention - redis.call('PTTL', KEYS[i]) >= older) then
    count = count + redis.call('DEL', KEYS[i])
  end
end
return count
`
