// Makes a fenced script run once, although clients and proxies repeat commands whose answer was lost. Each call carries
// a number, which the server stores with the answer in a Redis key, the call key. A repeated call gets the stored
// answer. Call keys are reused, so a process has only as many call keys as it has had concurrent calls.
import { systemClock } from '../../../core/clock.js'
import { systemRandom } from '../../../core/random.js'
import { RAN_BEFORE } from '../driver/failure.js'

/** How long a call key lives. Most repeats come within seconds, a few after a long outage. */
const CALL_TTL_MS = 86_400_000
/** If an answer has more bytes than this, only the number of the call is stored. */
const ANSWER_BYTES_MAX = 10_000

/**
 * Wraps a script so that it runs once for each call. The last of KEYS is the call key, and the last of ARGV the number
 * of the call. A script that fails counts as run, since it may have written data before it failed.
 */
export const deduplicateScript = (text: string): string => `local function run()
${text}
end
local call, number = KEYS[#KEYS], ARGV[#ARGV]
local last = redis.call('GET', call)
if last and string.sub(last, 1, 16) >= number then
  if string.sub(last, 1, 16) == number and #last > 16 then return cmsgpack.unpack(string.sub(last, 17)) end
  return redis.error_reply('${RAN_BEFORE} it has run before')
end
local complete, answer = pcall(run)
local packed = complete and cmsgpack.pack(answer) or ''
if #packed > ${ANSWER_BYTES_MAX} then packed = '' end
redis.call('SET', call, number .. packed, 'PX', ${CALL_TTL_MS})
if not complete then error(answer, 0) end
return answer
`

/** A call in flight. */
export interface Call {
  /** The call key. */
  readonly key: string
  /** 16 digits, greater than the number of each earlier call. */
  readonly number: string
}

/** The call keys that are free for reuse, by prefix. In a Cluster, each slot has its own prefix. */
const free = new Map<string, string[]>()
let thisProcess = ''
let keys = 0
let lastNumber = 0

/** Takes a call key and a number. Call `endCall` after the answer or failure, to free the key. */
export function beginCall(prefix: string): Call {
  // The number follows the clock. With a plain counter, a virtual machine that is restored from a snapshot would repeat
  // both call keys and numbers, so its new calls would look like repeats.
  lastNumber = Math.max(lastNumber + 1, systemClock.wallMs() * 1_000)
  return { key: free.get(prefix)?.pop() ?? newKey(prefix), number: String(lastNumber) }
}

export function endCall(prefix: string, { key }: Call): void {
  const others = free.get(prefix)
  if (others === undefined) free.set(prefix, [key])
  else others.push(key)
}

function newKey(prefix: string): string {
  if (thisProcess === '') thisProcess = systemRandom.claim()
  return `${prefix}${thisProcess}.${++keys}`
}
