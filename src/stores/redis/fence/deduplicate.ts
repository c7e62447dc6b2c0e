// Keeps a fenced script from running twice. When a reply is lost, a client or a proxy may send the command again. So
// each call carries a sequence number and names a Redis key, the call key. The server (see lua.ts) stores the number
// and the script's reply there, and responds to a duplicate with the stored reply.
//
// Call keys are pooled and reused, so their number grows only with the number of concurrent calls.
import { systemClock } from '../../../core/clock.js'
import { systemRandom } from '../../../core/random.js'

export interface DeduplicatedCall {
  readonly key: string
  /** 16 digits, greater than the number of each earlier call. */
  readonly number: string
}

/** The call keys that are free for reuse, by prefix. In a Cluster, each slot has its own prefix. */
const freeKeysByPrefix = new Map<string, string[]>()
let randomProcessId = ''
let createdKeyCount = 0
let lastNumber = 0

/** Call `endCall` after the answer or failure, to free the key. */
export function beginCall(prefix: string): DeduplicatedCall {
  // The number is based on the clock. Suppose that it were a plain counter, and a virtual machine were restored from a
  // snapshot. The process would use the same call keys and numbers again, and the server would mistake its new calls
  // for repeats.
  lastNumber = Math.max(lastNumber + 1, systemClock.wallMs() * 1_000)
  return { key: freeKeysByPrefix.get(prefix)?.pop() ?? createCallKey(prefix), number: String(lastNumber) }
}

export function endCall(prefix: string, { key }: DeduplicatedCall): void {
  const freeKeys = freeKeysByPrefix.get(prefix)
  if (freeKeys === undefined) freeKeysByPrefix.set(prefix, [key])
  else freeKeys.push(key)
}

function createCallKey(prefix: string): string {
  if (randomProcessId === '') randomProcessId = systemRandom.claim()
  return `${prefix}${randomProcessId}.${++createdKeyCount}`
}
