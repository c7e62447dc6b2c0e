// Counts the broken connections of a client. A command that was in flight during a break may reach the server twice.
import { memoizeOnClient } from '../../shared/memoize-on-client.js'

/** How many connections of a client have broken. */
export interface DisconnectCounter {
  count: number
}

interface Emits {
  on?(event: string, listener: () => void): unknown
}

/**
 * Returns the client's counter. Counting begins when this function is first called for the client. `event` is the event
 * that the client emits when a connection breaks. To count the breaks of two clients together, pass the first client's
 * counter as `breaks` in the call for the second client.
 */
export const getDisconnectCounter = (
  client: object,
  event: string,
  breaks: DisconnectCounter = { count: 0 },
): DisconnectCounter =>
  memoizeOnClient(client, 'redis.breaks', () => {
    ;(client as Emits).on?.(event, () => void breaks.count++)
    return breaks
  })
