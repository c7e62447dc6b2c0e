// Counts how often the connections of a client have broken: a command that was under way then may have reached the
// server twice.
import { memoizeOnClient } from '../../shared/memoize-on-client.js'

/** How many connections of a client have broken. */
export interface Breaks {
  count: number
}

interface Emits {
  on?(event: string, listener: () => void): unknown
}

/**
 * Returns the client's counter, which starts at the first call. The client emits `event` when a connection breaks.
 * Pass the counter of another client as `breaks` to count both together.
 */
export const breaksOf = (client: object, event: string, breaks: Breaks = { count: 0 }): Breaks =>
  memoizeOnClient(client, 'redis.breaks', () => {
    ;(client as Emits).on?.(event, () => void breaks.count++)
    return breaks
  })
