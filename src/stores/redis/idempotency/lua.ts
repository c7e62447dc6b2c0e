// The Lua scripts of idempotency records, one per operation. Each applies the rules of idempotency/protocol.ts
// atomically, by the server's clock. In each script `key` is the key of the record, and `ownClaim` the caller's claim.
// A run is one execution of the caller's function for a key.

import { type Script, scriptOf } from '../driver/script.js'
import { ALLOW_WRITES } from '../leases/lua-full.js'

/**
 * A caller may withdraw its claim, or end its run without storing a result. A delayed `begin` with that claim may still
 * arrive afterwards, and must be refused. So the record is kept for this many µs. The time counts from the run's
 * expiry, or from now if the run has already expired. ENDED_RETENTION_MS in idempotency/protocol.ts is the same
 * duration.
 */
const ENDED_US = '60000000'

/**
 * The `struct` format of a stored record. The fields are, in order:
 * - the byte 0xF2, which shows that Holdfast wrote the value
 * - `state`: 0 free, 1 running, 2 returned, 3 threw
 * - `expires`: when the run expires, in µs
 * - `keep`: when the record expires, in µs
 * - `token` and `attempt`
 * - `after`: 1 if this run took over from a run whose outcome is unknown
 * - `claim`, `fingerprint` and `holder`, each preceded by its length
 *
 * The text of the result follows the packed fields.
 */
const FORM = '>BBdddI4BHc0Hc0Hc0'

/** Reads the stored string into `v`. */
const READ = `local v = redis.pcall('GET', key)
`

/**
 * Splits the stored string into local variables. `state` is nil if the record is missing or has expired. Also defines
 * `write`, which stores a record that expires at the time `keep`.
 */
const RECORD = `local state, expires, keep, token, attempt, after, claim, fingerprint, holder, at, _
if v then
  if type(v) ~= 'string' or string.byte(v) ~= 0xF2 then return { -9 } end
  _, state, expires, keep, token, attempt, after, claim, fingerprint, holder, at = struct.unpack('${FORM}', v)
  if now >= keep then state = nil end
end
local function write(state, expires, keep, token, attempt, after, claim, fingerprint, holder, text)
  redis.call('SET', key, struct.pack('${FORM}', 0xF2, state, expires, keep, token, attempt, after, #claim, claim,
    #fingerprint, fingerprint, #holder, holder) .. text, 'PX', string.format('%.0f', math.ceil((keep - now) / 1000)))
end
local function number(n) return string.format('%.0f', n) end
local function free() write(0, 0, math.max(expires, now) + ${ENDED_US}, token, attempt, 0, claim, '', '', '') end
`

const START = READ + RECORD

/**
 * Reads the arguments that all keys of a batch share: the holder, the ttl of the run, the ttl of the record, and
 * whether to take over a run whose outcome is unknown.
 */
const BEFORE_BEGIN = `local ownHolder, ttl, keptMs, takesOver = ARGV[1], ARGV[2] * 1000, ARGV[3], ARGV[4] == '1'
local retention = keptMs * 1000 - ttl`

/**
 * Most keys are new, so the script first tries SET NX. If that succeeds, the reply is the token alone. A server that is
 * out of memory refuses the SET even if the key exists. The script ignores that error and goes on to read the record,
 * so that such a server can still return a stored result.
 */
const BEGIN = `local stored = redis.pcall('SET', key, struct.pack('${FORM}', 0xF2, 1, now + ttl,
  now + ttl + retention, now, 1, 0,
  #ownClaim, ownClaim, #ownFingerprint, ownFingerprint, #ownHolder, ownHolder), 'PX', keptMs, 'NX')
if stored and stored.ok then return now end
${START}
local function run(token, attempt, after)
  write(1, now + ttl, now + ttl + retention, token, attempt, after, ownClaim, ownFingerprint, ownHolder, '')
  if attempt == 1 and after == 0 then return number(token) end
  return { 1, number(token), attempt, after }
end
if state == nil then return run(math.max(now, (token or 0) + 1), 1, 0) end
local nextToken = math.max(now, token + 1)
if state == 0 then
  if claim == ownClaim then return { -1 } end
  return run(nextToken, attempt + 1, 0)
end
local over = state == 1 and now >= expires
if fingerprint ~= ownFingerprint then return { -2, over and 0 or state } end
if state >= 2 then return { 2, state, number(token), attempt, string.sub(v, at) } end
if over then
  if takesOver then return run(nextToken, attempt + 1, 1) end
  return { 4, holder, number(token), attempt, number((now - expires) / 1000) }
end
if claim ~= ownClaim then return { 3, holder, number(token), number(math.ceil((expires - now) / 1000)) } end
expires = math.max(expires, now + ttl)
write(1, expires, expires + retention, token, attempt, after, claim, fingerprint, holder, '')
return { 1, number(token), attempt, after }
`

/** Reads the arguments that all keys of a batch share: the ttl of the run, and the retention. */
const BEFORE_EXTEND = 'local ttl, retention = ARGV[1] * 1000, ARGV[2] * 1000'

const EXTEND = `${START}${ALLOW_WRITES}
if state ~= 1 or claim ~= ownClaim or now >= expires then return 0 end
allowWrites(key)
expires = math.max(expires, now + ttl)
write(1, expires, expires + retention, token, attempt, after, claim, fingerprint, holder, '')
return 1
`

/**
 * Reads the arguments that all keys of a batch share: how the run ended (0 forgotten, 1 unknown, 2 returned, 3 threw),
 * and the retention. "Forgotten" means that the key is freed and no result is stored.
 */
const BEFORE_FINISH = `local ending, keptMs = ARGV[1] + 0, ARGV[2]
local keptUntil = now + keptMs * 1000
local front = struct.pack('>BBdd', 0xF2, ending, 0, keptUntil)`

/**
 * Most runs end with a result to store: a returned value or a thrown error. For these runs, a fast path replaces only
 * the fields that change. A full server refuses that write, and the general code takes over.
 */
const FINISH = `${READ}
if ending >= 2 and type(v) == 'string' and string.byte(v) == 0xF2 then
  local _, state, expires, keep, token, attempt, after, claim, _, _, at = struct.unpack('${FORM}', v)
  if state == 1 and claim == ownClaim and now < keep
    and redis.pcall('SET', key, front .. string.sub(v, 19, at - 1) .. result, 'PX', keptMs).ok then
    return 1
  end
end
${RECORD}${ALLOW_WRITES}
if state == nil or claim ~= ownClaim then return 0 end
if state ~= 1 then return state == ending and 1 or 0 end
allowWrites(key)
if ending >= 2 then
  write(ending, 0, keptUntil, token, attempt, after, claim, fingerprint, holder, result)
elseif ending == 1 or after == 1 then
  write(1, math.min(expires, now), keptUntil, token, attempt, after, claim, fingerprint, holder, '')
else
  free()
end
return 1
`

const WITHDRAW = `${START}${ALLOW_WRITES}
allowWrites(key)
if state == nil then
  expires, token, attempt, claim = 0, token or 0, 0, ownClaim
  free()
elseif state == 1 and claim == ownClaim then
  if after == 1 then
    write(1, math.min(expires, now), keep, token, attempt, after, claim, fingerprint, holder, '')
  else
    free()
  end
end
return 1
`

/**
 * Returns the state, fingerprint, holder, token, attempt, remaining ms and result text, or nil if there is no record. A
 * run that has expired without a result is reported as state 4 (unknown).
 */
const INSPECT = `${START}
if state == nil or attempt == 0 then return false end
local over = state == 1 and now >= expires
local left = math.ceil(((state == 1 and not over and expires or keep) - now) / 1000)
return { over and 4 or state, fingerprint, holder, number(token), attempt, number(left), string.sub(v, at) }
`

/**
 * Builds a script that runs `body` once for each key. ARGV begins with the arguments that all keys share, which the Lua
 * code in `setUp` reads. The arguments of each key follow. `body` sees them under the names listed in `own`. For a
 * single key, the reply is not wrapped in a list.
 */
function batched(body: string, own: readonly string[], setUp = ''): Script {
  const values = own.map((_, n) => `, ARGV[at + ${n + 1}]`).join('')
  return scriptOf(`local time = redis.call('TIME')
local now = time[1] * 1000000 + time[2]
${setUp}
local function one(${['key', ...own].join(', ')})
${body}
end
local at = #ARGV - #KEYS * ${own.length}
if #KEYS == 1 then return one(KEYS[1]${values}) end
local out = {}
for i = 1, #KEYS do out[i], at = one(KEYS[i]${values}), at + ${own.length} end
return out
`)
}

/** One script for each operation. */
export const recordScripts: Readonly<Record<'begin' | 'extend' | 'finish' | 'withdraw' | 'inspect', Script>> = {
  begin: batched(BEGIN, ['ownClaim', 'ownFingerprint'], BEFORE_BEGIN),
  extend: batched(EXTEND, ['ownClaim'], BEFORE_EXTEND),
  finish: batched(FINISH, ['ownClaim', 'result'], BEFORE_FINISH),
  withdraw: batched(WITHDRAW, ['ownClaim']),
  inspect: batched(INSPECT, []),
}
