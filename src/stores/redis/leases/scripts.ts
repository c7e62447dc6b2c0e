// The Lua scripts of leases, one per operation. Each decides atomically, by the server's clock. Acquire, renew and
// release have a fast path of three commands without a Lua table. If the fast path does not apply, the script defines
// and runs the general protocol of lua.ts.
import { createHash } from 'node:crypto'
import { ACQUIRE, GENERAL, INSPECT, PRUNE, RELEASE, RENEW, REVOKE, WATCH, WITHDRAW } from './lua.js'
import { HEAD } from './lua-record.js'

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
  readonly watch: Script
  readonly prune: Script
  readonly probe: Script
}

/** How many arguments come before the claims (see calls.ts). */
const CLAIMS_AFTER = { acquire: 4, renew: 2, release: 0 } as const

/** How long a store keeps records, in ms. */
export interface Retention {
  /** The record of a free key. */
  readonly retentionMs: number
  /** A withdrawn claim, in the record of its key. */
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
const batched = (operation: keyof typeof CLAIMS_AFTER, fast: string, general: string) => `${START}
local out, general = nil, nil
local call, pcall, pack, take, byte, sub = redis.call, redis.pcall, struct.pack, struct.unpack, string.byte, string.sub
for i = 1, #KEYS do
  local key, claim, answer = KEYS[i], ARGV[${CLAIMS_AFTER[operation]} + i], nil
  local v = pcall('GET', key)
${fast}
  if answer == nil then
    general = general or (function()
${GENERAL}
${general}
    end)()
    answer = general(key, v, claim, i)
  end
  if #KEYS == 1 then return answer end
  out = out or {}
  out[i] = answer
end
return out
`

// Lua converts numbers in the arguments of a command to text, which takes time. So the client sends the ttl as text. If
// a token is ahead of the clock by more than the retention, its record must be kept longer, and takes the general
// protocol.

const FAST_ACQUIRE = `
  local rare = ARGV[${CLAIMS_AFTER.acquire} + #KEYS + i]
  local floor = now
  if rare and rare ~= '' then floor = tonumber(rare) end
  if floor and floor <= now + retention * 1000 then
    local ttl = ARGV[2]
    local token, changes, last = floor, 1, ''
    local free = not v
    if not free and type(v) == 'string' and #v >= 47 and byte(v) == 0xF1 then
      local _, expires, before, count, was, ended = take('${HEAD}', v)
      if expires == 0 and was ~= '' then ended = was end
      if now >= expires and ended ~= claim and before <= now + retention * 1000 then
        free, changes, last = true, count + 1, ended
        local least = before + (rare and rare ~= '' and 1 or 2)
        if least > floor then token = least end
      end
    end
    if free then
      local holder = ARGV[1]
      call('SET', key, pack('${HEAD}ddHc0', 0xF1, now + ttl * 1000, token, changes, #claim, claim,
        #last, last, now, ttl, #holder, holder), 'PX', ARGV[3])
      answer = token
    end
  end
`

const FAST_RENEW = `
  local rare = ARGV[${CLAIMS_AFTER.renew} + #KEYS + i] or ''
  if rare == '' and type(v) == 'string' and #v >= 47 and byte(v) == 0xF1 then
    local _, expires, token, _, holds, _, _, ttl = take('${HEAD}dd', v)
    if holds == claim and now < expires and token <= now + retention * 1000 and ttl == tonumber(ARGV[1]) then
      local longer = now + ARGV[1] * 1000
      if longer > expires then
        call('SET', key, sub(v, 1, 1) .. pack('>d', longer) .. sub(v, 10), 'PX', ARGV[2])
      end
      answer = 1
    end
  end
`

// Only the expiry is overwritten. A record without an expiry is free, and its claim field names the last released
// claim. The ttl of the key in Redis stays as it is.
const FAST_RELEASE = `
  if type(v) == 'string' and #v >= 47 and byte(v) == 0xF1 then
    local expires, holds = take('>xdxxxxxxxxxxxxxxxxHc0', v)
    if holds == claim and now < expires then
      call('SETRANGE', key, '1', '\\0\\0\\0\\0\\0\\0\\0\\0')
      answer = 1
    end
  end
`

/** A script with this text. */
export const scriptOf = (text: string): Script => ({ text, sha: createHash('sha1').update(text).digest('hex') })

/** The scripts. In a Cluster of Redis 7 they use SPUBLISH, which sends a message only to the shard of its key. */
export function scriptsFor(publish: 'PUBLISH' | 'SPUBLISH', { retentionMs, endedRetentionMs }: Retention): Scripts {
  const settings = `local retention, keep = ${retentionMs}, ${endedRetentionMs}\n`
  const script = (text: string) => scriptOf(settings + text.replaceAll("'PUBLISH'", `'${publish}'`))
  const general = (body: string) => script(`${START}${GENERAL}${body}`)
  return {
    acquire: script(batched('acquire', FAST_ACQUIRE, ACQUIRE)),
    renew: script(batched('renew', FAST_RENEW, RENEW)),
    release: script(batched('release', FAST_RELEASE, RELEASE)),
    withdraw: general(WITHDRAW),
    revoke: general(REVOKE),
    inspect: general(INSPECT),
    watch: general(WATCH),
    prune: general(PRUNE),
    probe: script("return redis.call('PUBLISH', KEYS[1], ARGV[1])"),
  }
}
