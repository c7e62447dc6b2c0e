// Keeps a fenced script from running twice. When the answer to a command is lost, a client or a proxy may send the
// command again. To recognize such a repeat, each call carries a number and names a Redis key, the call key. The server
// stores the number and the script's answer in the call key, and replies to a repeat with the stored answer. When a
// call has ended, a later call reuses its call key. So the number of keys grows only with the number of concurrent
// calls. lua.ts has the server's part.
import { systemClock } from '../../../core/clock.js'
import { systemRandom } from '../../../core/random.js'

/** A call in flight. */
export interface DeduplicatedCall {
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
export function beginCall(prefix: string): DeduplicatedCall {
  // The number is based on the clock. Suppose that it were a plain counter, and a virtual machine were restored from a
  // snapshot. The process would use the same call keys and numbers again, and the server would mistake its new calls
  // for repeats.
  lastNumber = Math.max(lastNumber + 1, systemClock.wallMs() * 1_000)
  return { key: free.get(prefix)?.pop() ?? newKey(prefix), number: String(lastNumber) }
}

export function endCall(prefix: string, { key }: DeduplicatedCall): void {
  const others = free.get(prefix)
  if (others === undefined) free.set(prefix, [key])
  else others.push(key)
}

function newKey(prefix: string): string {
  if (thisProcess === '') thisProcess = systemRandom.claim()
  return `${prefix}${thisProcess}.${++keys}`
}
