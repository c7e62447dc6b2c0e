// Closes a connection of node-redis, in any version and any state.
import { systemClock } from '../../../core/clock.js'

/** Version 5 renamed `disconnect` to `destroy`. */
export type ClosableConnection =
  { destroy(): unknown } | { readonly isOpen: boolean; disconnect(): Promise<unknown>; quit(): Promise<unknown> }

/** Closes a connection without waiting for replies. Does nothing if it is closed already. */
export function destroy(connection: ClosableConnection): void {
  close(connection).catch(() => {})
}

async function close(connection: ClosableConnection): Promise<unknown> {
  if ('destroy' in connection) return connection.destroy()
  // In early releases of version 4, `disconnect` fails until there is a socket. `quit` stops the attempts to open one.
  return connection.disconnect().catch(() => connection.isOpen && connection.quit())
}

const CONNECT_TIMEOUT_MS = 2_000

/** node-redis does not destroy a socket that is still connecting, and that socket then keeps the process alive. */
export function destroyAfterConnecting(
  pendingConnects: Iterable<Promise<unknown>>,
  connection: ClosableConnection,
): void {
  const timer = systemClock.setTimer(CONNECT_TIMEOUT_MS, () => destroy(connection))
  timer.keepAlive(false)
  void Promise.allSettled(pendingConnects).then(() => {
    timer.cancel()
    destroy(connection)
  })
}
