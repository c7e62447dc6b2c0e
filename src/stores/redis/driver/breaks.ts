// Counts the broken connections of a client. A command that was in flight during a break may reach the server twice.
import { memoizeOnClient } from '../../shared/memoize-on-client.js'

/** How many connections of a client have broken. */
export interface Breaks {
  count: number
}

interface Emits {
  on?(event: string, listener: () => void): unknown
}

/**
 * Returns the client's counter, which starts at the first call. The client emits `event` when a connection breaks. To
 * count two clients together, pass the other client's counter as `breaks`.
 */
export const breaksOf = (client: object, event: string, breaks: Breaks = { count: 0 }): Breaks =>
  memoizeOnClient(client, 'redis.breaks', () => {
    ;(client as Emits).on?.(event, () => void breaks.count++)
    return breaks
  })
