// Closes a connection of node-redis, in any version and any state.
import { systemClock } from '../../../core/clock.js'

/** Version 5 renamed `disconnect` to `destroy`. */
export type ClosableConnection =
  | { destroy(): unknown }
  | { readonly isOpen: boolean; disconnect(): Promise<unknown>; quit(): Promise<unknown> }

/** Closes a connection without waiting for replies. Does nothing if it is closed already. */
export function destroy(connection: ClosableConnection): void {
  close(connection).catch(() => {})
}

async function close(connection: ClosableConnection): Promise<unknown> {
  if ('destroy' in connection) return connection.destroy()
  // In early releases of version 4, `disconnect` fails until there is a socket. `quit` stops the attempts to open one.
  return connection.disconnect().catch(() => connection.isOpen && connection.quit())
}

/** The longest time that `destroyAfter` waits for a socket to finish connecting. */
const OPENING_MS = 2_000

/**
 * node-redis does not destroy a socket that is still connecting, and that socket then keeps the process alive. So this
 * function first waits until connecting has ended.
 */
export function destroyAfterConnecting(opening: Iterable<Promise<unknown>>, connection: ClosableConnection): void {
  const timer = systemClock.setTimer(OPENING_MS, () => destroy(connection))
  timer.keepAlive(false)
  void Promise.allSettled(opening).then(() => {
    timer.cancel()
    destroy(connection)
  })
}
