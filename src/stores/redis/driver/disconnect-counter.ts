// A client may resend a command that was in flight when its connection broke, so the server may run it twice. Callers
// detect that risk by comparing the client's disconnect count before and after a command.
import { memoizeOnClient } from '../../shared/memoize-on-client.js'

export interface DisconnectCounter {
  count: number
}

interface Emitter {
  on?(event: string, listener: () => void): unknown
}

/**
 * Counting begins when this function is first called for the client. To count two clients together, pass the first
 * client's `counter` in the call for the second client.
 */
export const getDisconnectCounter = (
  client: object,
  event: string,
  counter: DisconnectCounter = { count: 0 },
): DisconnectCounter =>
  memoizeOnClient(client, 'redis.breaks', () => {
    ;(client as Emitter).on?.(event, () => void counter.count++)
    return counter
  })
