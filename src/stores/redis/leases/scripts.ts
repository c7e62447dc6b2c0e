// The Lua scripts of leases, one per operation. Each script decides atomically, by the server's clock. Acquire, renew
// and release first try a fast path, which runs three or four commands and does not decode the record into Lua tables.
// If the fast path does not apply, the script defines and runs the general protocol of lua.ts.
import { createHash } from 'node:crypto'
import { ACQUIRE, GENERAL, INSPECT, PRUNE, RELEASE, RENEW, REVOKE, SCAN, WATCH, WITHDRAW } from './lua.js'
import { HEAD, PEEK, PEEK_BYTES } from './lua-record.js'
import { NEXT_TOKEN } from './token-floor.js'

/** A script and its SHA, by which the server finds it. */
export interface Script {
  readonly text: string
  readonly sha: string
}

/** All scripts of a store. */
export interface Scripts {
  readonly acquire: Script
  readonly renew: Script
  readonly release: Script
  readonly withdraw: Script
  readonly revoke: Script
  readonly inspect: Script
  readonly scan: Script
  readonly watch: Script
  readonly prune: Script
  readonly probe: Script
}

/** How many arguments all operations of a batch share. In ARGV, the claims follow these arguments (see calls.ts). */
const CLAIMS_AFTER = { acquire: 5, renew: 2, release: 0 } as const

/** How long a store keeps records, in ms. */
export interface Retention {
  /** How long the record of a free key is kept. */
  readonly retentionMs: number
  /** How long a record remembers a withdrawn claim. */
  readonly endedRetentionMs: number
}

/** The first lines of a script: the time of the server, in µs. */
const START = `local time = redis.call('TIME')
local now = time[1] * 1000000 + time[2]
`

/**
 * Runs an operation on several keys, each with its own claim. `fast` leaves `answer` nil when it cannot decide. For a
 * single key, the reply is not wrapped in a list.
 */
const batched = (operation: keyof typeof CLAIMS_AFTER, fast: string, general: string, setUp = '') => `${START}${setUp}
local KEYS, ARGV, out, general, unsaved, saveAll = KEYS, ARGV
local call, pack, take, byte, sub = redis.call, struct.pack, struct.unpack, string.byte, string.sub
for i = 1, #KEYS do
  local key, claim, answer = KEYS[i], ARGV[${CLAIMS_AFTER[operation]} + i], nil
  local v, isWhole
  if not (unsaved and unsaved[key]) then
    ${PEEK}
    local isPlain = #v >= 47 and #v < ${PEEK_BYTES} and byte(v) == 0xF1
${fast}
  end
  if answer == nil then
    general = general or (function()
${GENERAL}
-- The operations of a batch on one key share its state, which is written once at the end.
unsaved = {}
local function stateOf(key, v, isWhole) if unsaved[key] then return unsaved[key] end return read(key, v, isWhole) end
local function save(s) unsaved[s.key] = s end
function saveAll() for _, s in pairs(unsaved) do write(s) end end
${general}
    end)()
    answer = general(key, v, isWhole, claim, i)
  end
  if #KEYS == 1 then out = answer elseif out then out[i] = answer else out = { answer } end
end
if saveAll then saveAll() end
return out
`

// The fast paths let Redis keep a record for `keptMs`, which is the lease's ttl plus the retention. The client sends
// that sum as text, because converting a number to text in Lua takes time. There is a second rule: a token is a
// timestamp, and its record must be kept until that timestamp plus the retention. If a token is more than one ttl ahead
// of the clock, `keptMs` is too short for this rule. The fast paths leave such a token to the general protocol.

const BEFORE_ACQUIRES = `
local holder, ttl, keptMs, floorName = ARGV[1], ARGV[2] + 0, ARGV[3], ARGV[5]
local expiry = now + ttl * 1000
${NEXT_TOKEN}`

const FAST_ACQUIRE = `
  local rare = ARGV[${CLAIMS_AFTER.acquire} + #KEYS + i]
  local asked = 0
  if rare and rare ~= '' then asked = tonumber(rare) end
  local free, before, changes, last = v == '', 0, 0, ''
  if isPlain then
    local _, expires, was
    _, expires, before, changes, was, last = take('${HEAD}', v)
    if expires == 0 and was ~= '' then last = was end
    free = now >= expires and last ~= claim
  end
  local token = asked and free and nextToken(before, asked)
  if token and token <= expiry then
    local record = pack('${HEAD}ddHc0', 0xF1, expiry, token, changes + 1, #claim, claim, #last, last, now, ttl,
      #holder, holder)
    -- NX leaves an empty string of another application alone.
    if isPlain then call('SET', key, record, 'PX', keptMs)
    elseif not call('SET', key, record, 'PX', keptMs, 'NX') then token = nil end
    answer = token
  end
`

// If the server refuses the write of a renewal or release, the general protocol takes over. It works on a full server.
const FAST_RENEW = `
  local rare = ARGV[${CLAIMS_AFTER.renew} + #KEYS + i] or ''
  if rare == '' and isPlain then
    local _, expires, token, _, holds, _, _, ttl = take('${HEAD}dd', v)
    if holds == claim and now < expires and token <= now + ttl * 1000 and ttl == tonumber(ARGV[1]) then
      local longer = now + ARGV[1] * 1000
      if longer <= expires
        or redis.pcall('SET', key, sub(v, 1, 1) .. pack('>d', longer) .. sub(v, 10), 'PX', ARGV[2]).ok then
        answer = 1
      end
    end
  end
`

// The fast release only sets the record's expiry to 0. Such a record is free, and its claim field names the claim that
// was released last. The ttl of the key in Redis stays as it is.
const FAST_RELEASE = `
  if isPlain then
    local expires, holds = take('>xdxxxxxxxxxxxxxxxxHc0', v)
    if holds == claim and now < expires
      and type(redis.pcall('SETRANGE', key, '1', '\\0\\0\\0\\0\\0\\0\\0\\0')) == 'number' then
      answer = 1
    end
  end
`

/** A script with this text. */
export const scriptOf = (text: string): Script => ({ text, sha: createHash('sha1').update(text).digest('hex') })

/**
 * Replaces the constants (`local A, B = 1, 2`) by their values. A script defines its functions anew in each call, and
 * each function has to capture the constants that it uses. On a small semaphore, that capturing would take a tenth of
 * the time of a call.
 */
function withConstantsInlined(lua: string): string {
  const values = new Map<string, string>()
  const inlined = (text: string) => text.replace(/\b[A-Z_]{3,}\b/g, (name) => values.get(name) ?? name)
  const rest = lua.replace(/^local ([A-Z_, ]+) = (.*?)(?: --.*)?$/gm, (_, names: string, list: string) => {
    const texts = inlined(list).split(', ')
    for (const [i, name] of names.split(', ').entries()) values.set(name, `(${texts[i]})`)
    return ''
  })
  return inlined(rest)
}

/** The scripts. In a Cluster of Redis 7 they use SPUBLISH, which sends a message only to the shard of its key. */
export function scriptsFor(publish: 'PUBLISH' | 'SPUBLISH', { retentionMs, endedRetentionMs }: Retention): Scripts {
  const settings = `local retention, keep = ${retentionMs}, ${endedRetentionMs}\n`
  const script = (text: string) => scriptOf(settings + text.replaceAll("'PUBLISH'", `'${publish}'`))
  const general = (body: string) => script(`${START}${GENERAL}${body}`)
  const frequent = (text: string) => script(withConstantsInlined(text))
  return {
    acquire: frequent(batched('acquire', FAST_ACQUIRE, ACQUIRE, BEFORE_ACQUIRES)),
    renew: frequent(batched('renew', FAST_RENEW, RENEW)),
    release: frequent(batched('release', FAST_RELEASE, RELEASE)),
    withdraw: general(WITHDRAW),
    revoke: general(REVOKE),
    inspect: general(INSPECT),
    scan: general(SCAN),
    watch: general(WATCH),
    prune: general(PRUNE),
    probe: script("return redis.call('PUBLISH', KEYS[1], ARGV[1])"),
  }
}
