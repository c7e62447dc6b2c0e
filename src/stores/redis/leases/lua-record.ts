// Lua code that reads and writes the record of a key. The record is one Redis string, so Redis cannot lose only a part
// of it, and it lies in one slot of a Cluster. The string has these fields, in this order:
// - One byte for the kind: 0xF1 without a tail, 0xF2 with a tail, 0xF3 with shared holders in the tail. Versions of
//   Holdfast that do not support shared holders (the option `limit`) refuse 0xF3.
// - The expiry, the token and the number of changes. An expiry of 0 means that the key has no exclusive holder.
// - The holder's claim, and the claim that was released last. The fast path of a release updates neither field: it only
//   sets the expiry to 0. So if the expiry is 0 and the holder's claim is not empty, that claim was released last.
// - The time of the grant, the ttl, and the holder's name.
// - The optional tail, in MessagePack: [revoked, meta, reserved until, watched, ended claims, queue, shared holders,
//   writes].
//
// The fields before the tail are called the fixed part. Its numbers are big-endian doubles, and each of its texts
// begins with a length of two bytes. Instants are µs of the server's clock, which a double holds exactly. Ttls and poll
// intervals are ms. A small record is read and written whole. A large record has indexes (lua-index.ts).
//
// Each Redis command in a script costs time. With all fields in one string, a single command reads or writes them all.
// A renewal replaces only the expiry. Scripts compare that expiry with TIME. They do not rely on the key's PTTL,
// because any client can change the PTTL with PERSIST.
import { INDEXED } from './lua-index.js'
import { LISTS } from './lua-lists.js'

/** The `struct` format of the record up to the time of the grant. */
export const HEAD = '>BdddHc0Hc0'

/** How many bytes of a record are read at first. */
export const PEEK_BYTES = 1_024

/**
 * Sets `v` to the first bytes of the value at `key`. If the key does not exist, `v` is empty. If the read fails, `v` is
 * an error table. If GETRANGE is refused, for example by an ACL, GET reads the whole value and `isWhole` is true.
 */
export const PEEK = `v, isWhole = redis.pcall('GETRANGE', key, '0', '${PEEK_BYTES - 1}'), false
  if v.err then v, isWhole = redis.pcall('GET', key) or '', true end`

/**
 * A record with more entries than this is large, and gets indexes. The indexes are dropped when the record shrinks to a
 * quarter of this number.
 */
const PLAIN_ENTRIES_MAX = 32

/**
 * Two versions of Holdfast may take turns writing a record, and the older version drops the indexes each time. To avoid
 * rebuilding the indexes at every turn, a large record counts its writes, and gets indexes only when the count reaches
 * this number. A write by the older version resets the count.
 */
const WRITES_BEFORE_INDEX = 8

/**
 * Defines `read` and `write`. The script must first define `now` in µs and `retention` in ms. `read` returns the state
 * of a key, called `s`. `s.main` is the lease in the fixed part of the record. `s.shared` lists the unexpired leases
 * that have a limit above 1.
 */
export const RECORD = `
-- Leases, waiters and ended claims are arrays, which keeps the record small. All of them begin with the claim.
local CLAIM, HOLDER, GRANTED, TOKEN, EXPIRES, REVOKED, LIMIT, META = 1, 2, 3, 4, 5, 6, 7, 8
-- A waiter also has HOLDER and EXPIRES. Its limit is absent if it is 1. Older versions use its fields 7 and 8.
local SINCE, POLL, CHANNEL, WAITER_LIMIT = 3, 4, 6, 9
local UNTIL, FORCED, ANSWER = 2, 3, 4 -- an ended claim
${INDEXED}${LISTS}
local function newLists(s)
  s.ended, s.queue, s.shared = newList(UNTIL, 0), newList(EXPIRES, WAITER_LIMIT), newList(EXPIRES, LIMIT)
  s.lists, s.isIndexed = { s.ended, s.queue, s.shared }, false
end

-- Loads all entries into the arrays. The next write stores the record anew.
local function loadAll(s)
  if not s.isIndexed then return end
  local ended, queue, shared = all(s.ended), all(s.queue), all(s.shared)
  newLists(s)
  s.ended.added, s.queue.added, s.shared.added = ended, queue, shared
end

local function readFixed(s, v)
  local main, _, at = s.main
  _, main[EXPIRES], main[TOKEN], s.changes, main[CLAIM], s.last, main[GRANTED], s.ttl, main[HOLDER], at =
    struct.unpack('${HEAD}ddHc0', v)
  if main[EXPIRES] == 0 and main[CLAIM] ~= '' then main[CLAIM], s.last = '', main[CLAIM] end
  return at
end

local function readTail(s, tail)
  s.main[REVOKED], s.main[META], s.reserved, s.watched = unpack(tail, 1, 4)
  s.writes = tonumber(tail[8]) or 0
  for i, list in ipairs(s.lists) do
    -- An older version may have copied the gaps of an indexed record.
    for _, entry in ipairs(tail[4 + i] or {}) do if entry[list.time] ~= 0 then add(list, entry) end end
  end
end

local function peek(key)
  local v, isWhole
  ${PEEK}
  return v, isWhole
end

-- Returns the state. For a foreign value, returns nil and its type. v and isWhole are those of an earlier peek.
local function read(key, v, isWhole)
  if v == nil then v, isWhole = peek(key) end
  if type(v) == 'table' then
    if string.find(v.err, 'WRONGTYPE', 1, true) then return nil, redis.call('TYPE', key).ok end
    error(v.err)
  end
  local s = { key = key, main = { '', '', 0, 0, 0, 0, 1, '' }, changes = 0, last = '', ttl = 0, reserved = 0,
    watched = 0, writes = 0, mayIndex = not isWhole }
  newLists(s)
  if v == '' and not redis.call('GET', key) then return s end
  local kind = string.byte(v)
  if #v < 47 or kind < 0xF1 or kind > 0xF3 then return nil, 'string' end
  local isCut = not isWhole and #v == ${PEEK_BYTES}
  local hasFixed, at = pcall(readFixed, s, v)
  if not hasFixed or (isCut and at > #v) then
    v, isCut = redis.call('GET', key), false
    at = readFixed(s, v)
  end
  if kind == 0xF1 then return s end
  if s.mayIndex and string.byte(v, at) == ARRAY then
    s.isIndexed, s.writes = true, ${WRITES_BEFORE_INDEX}
    defineIndexed()
    readDirectory(s, v, at)
  else
    readTail(s, cmsgpack.unpack(string.sub(isCut and redis.call('GET', key) or v, at)))
  end
  sweep(s.shared)
  return s
end

-- Redis keeps the record for the retention after its last lease, and while it has ended claims or waiters. A token
-- that is ahead of the clock counts like a lease (G2).
local function keptUntil(s)
  local time = latest(s.shared, math.max(s.main[EXPIRES], now + s.ttl * 1000, s.main[TOKEN]))
  return latest(s.queue, latest(s.ended, s.changes == 0 and now + 60000000 or time + retention * 1000))
end

local function write(s)
  local main, total = s.main, size(s.ended) + size(s.queue) + size(s.shared)
  local hasTail = main[REVOKED] + s.reserved + s.watched + total > 0 or main[META] ~= ''
  local kind = size(s.shared) > 0 and 0xF3 or hasTail and 0xF2 or 0xF1
  local fixed = struct.pack('${HEAD}ddHc0', kind, main[EXPIRES], main[TOKEN], s.changes, #main[CLAIM], main[CLAIM],
    #s.last, s.last, main[GRANTED], s.ttl, #main[HOLDER], main[HOLDER])
  if s.isIndexed and total > ${PLAIN_ENTRIES_MAX / 4} and keptUntil(s) <= s.keptUntil and patch(s, fixed) then return end
  loadAll(s)
  local isLarge = total > ${PLAIN_ENTRIES_MAX}
  if isLarge and s.mayIndex and s.writes >= ${WRITES_BEFORE_INDEX} then
    -- A patch leaves the ttl in Redis as it is, so the record gets a minute more than it needs.
    s.keptUntil = keptUntil(s) + 60000000
    defineIndexed()
    return writeIndexed(s, fixed, total)
  end
  local tail = { main[REVOKED], main[META], s.reserved, s.watched, s.ended.added, s.queue.added }
  if isLarge or kind == 0xF3 then tail[7] = s.shared.added end
  if isLarge then tail[8] = s.writes + 1 end
  redis.call('SET', s.key, hasTail and fixed .. cmsgpack.pack(tail) or fixed, 'PX',
    math.ceil((keptUntil(s) - now) / 1000))
end
`
