// Reads and writes the record of a key, in Lua. The record is one string:
//
//   bytes
//   1        F1: no tail; F2: with a tail; F3: with shared holders in the tail, which versions without `limit` refuse
//   8 × 3    expiry (0: no exclusive holder), token, changes; doubles, most significant byte first
//   2 + n    the claim; if the expiry is 0 and this is not empty, the claim that was released last
//   2 + n    otherwise, the claim that was released last
//   8 × 2    time of the grant, ttl
//   2 + n    holder
//   tail     MessagePack: [revoked, meta, reserved until, watched, ended claims, queue, shared holders]
//
// Instants are µs of the server's clock, which a double holds exactly. Ttls and poll intervals are ms.

/** The `struct` format of the record up to the time of the grant. */
export const HEAD = '>BdddHc0Hc0'

/**
 * Needs `now` in µs and `retention` in ms. In the state `s` of a key, `s.main` is the lease in the fixed part of the
 * record, and `s.shared` are the unexpired leases with a limit above 1.
 */
export const RECORD = `
-- Leases, waiters and ended claims are arrays, which keeps the record small. All of them begin with the claim.
local CLAIM, HOLDER, GRANTED, TOKEN, EXPIRES, REVOKED, LIMIT, META = 1, 2, 3, 4, 5, 6, 7, 8
-- A waiter also has HOLDER and EXPIRES. Its limit is absent if it is 1. Older versions use its fields 7 and 8.
local SINCE, POLL, CHANNEL, WAITER_LIMIT = 3, 4, 6, 9
local UNTIL, FORCED, ANSWER = 2, 3, 4 -- an ended claim

-- The entries whose time in this field has not passed.
local function unexpired(entries, field)
  local kept = {}
  for i = 1, #entries do if entries[i][field] > now then kept[#kept + 1] = entries[i] end end
  return kept
end

local function latest(entries, field, time)
  for i = 1, #entries do if entries[i][field] > time then time = entries[i][field] end end
  return time
end

-- Returns the state. For a foreign value, returns nil and its type. v is the value, if it was read already.
local function read(key, v)
  if v == nil then v = redis.pcall('GET', key) end
  local main = { '', '', 0, 0, 0, 0, 1, '' }
  local s = { key = key, main = main, changes = 0, last = '', ttl = 0, reserved = 0, watched = 0,
    ended = {}, queue = {}, shared = {} }
  if not v then return s end
  if type(v) == 'table' then
    if string.find(v.err, 'WRONGTYPE', 1, true) then return nil, redis.call('TYPE', key).ok end
    error(v.err)
  end
  local kind, at = string.byte(v), nil
  if #v < 47 or kind < 0xF1 or kind > 0xF3 then return nil, 'string' end
  kind, main[EXPIRES], main[TOKEN], s.changes, main[CLAIM], s.last, main[GRANTED], s.ttl, main[HOLDER], at =
    struct.unpack('${HEAD}ddHc0', v)
  if main[EXPIRES] == 0 and main[CLAIM] ~= '' then main[CLAIM], s.last = '', main[CLAIM] end
  if kind == 0xF1 then return s end
  local tail = cmsgpack.unpack(string.sub(v, at))
  main[REVOKED], main[META], s.reserved, s.watched, s.ended, s.queue = unpack(tail)
  if kind == 0xF3 then s.shared = unexpired(tail[7], EXPIRES) end
  return s
end

-- Redis keeps the record for the retention after its last lease, and while it has ended claims or waiters. It is also
-- kept until the clock has passed its token, since the next token would otherwise be smaller (G2).
local function write(s)
  local main, kind, tail = s.main, 0xF1, ''
  local keptUntil = latest(s.shared, EXPIRES, math.max(main[EXPIRES], now + s.ttl * 1000, main[TOKEN]))
  keptUntil = s.changes == 0 and now + 60000000 or keptUntil + retention * 1000
  keptUntil = latest(s.queue, EXPIRES, latest(s.ended, UNTIL, keptUntil))
  if main[REVOKED] + s.reserved + s.watched + #s.ended + #s.queue + #s.shared > 0 or main[META] ~= '' then
    local fields = { main[REVOKED], main[META], s.reserved, s.watched, s.ended, s.queue }
    if #s.shared > 0 then kind, fields[7] = 0xF3, s.shared else kind = 0xF2 end
    tail = cmsgpack.pack(fields)
  end
  local fixed = struct.pack('${HEAD}ddHc0', kind, main[EXPIRES], main[TOKEN], s.changes, #main[CLAIM], main[CLAIM],
    #s.last, s.last, main[GRANTED], s.ttl, #main[HOLDER], main[HOLDER])
  redis.call('SET', s.key, fixed .. tail, 'PX', math.ceil((keptUntil - now) / 1000))
end
`
