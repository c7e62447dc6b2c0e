// Reads the server's clock. Before version 2.10 the server reveals its time only in the timestamps of entries. On such
// a server, an empty entry is written and read back.
import type { NatsKv } from '../driver/client.js'
import { failure } from '../driver/failure.js'

/** No lease key maps to a name with a dot, so listings skip this entry. */
const CLOCK_KEY = 'holdfast.clock'

/**
 * Returns NaN if the bucket refuses the entry permanently, as a full bucket does. An error would keep schedules on this
 * store from running.
 */
export async function timeMsOf(kv: NatsKv): Promise<number> {
  try {
    const { ts } = (await kv.status()).streamInfo
    if (ts !== undefined) return Date.parse(ts)
    await kv.put(CLOCK_KEY, new Uint8Array())
    return (await kv.get(CLOCK_KEY))?.created?.getTime() ?? Number.NaN
  } catch (cause) {
    const error = failure(cause, 'a reading of the clock')
    if (error.permanent) return Number.NaN
    throw error
  }
}
