// Reads the server's clock. Before version 2.10 the server reveals its time only in the timestamps of entries. On such
// a server, an empty entry is written and read back.
//
// On 2.9, a wrong local clock can make a live lease look abandoned, which slows calls that normally do not wait.
import type { NatsKv } from '../driver/client.js'
import { toStoreError } from '../driver/failure.js'

/** Dots in lease keys are escaped, so this name cannot collide with a lease, and lists of leases skip it. */
const CLOCK_KEY = 'holdfast.clock'

/**
 * Returns the server's time in ms, or NaN after a permanent error, such as a full bucket that refuses the empty entry.
 * Scheduled tasks call this function. They can run without the server's time, but an exception would stop them.
 */
export async function readServerTimeMs(kv: NatsKv): Promise<number> {
  try {
    const { ts } = (await kv.status()).streamInfo
    if (ts !== undefined) return Date.parse(ts)
    await kv.put(CLOCK_KEY, new Uint8Array())
    return (await kv.get(CLOCK_KEY))?.created?.getTime() ?? Number.NaN
  } catch (cause) {
    const error = toStoreError(cause, 'a reading of the clock')
    if (error.permanent) return Number.NaN
    throw error
  }
}
