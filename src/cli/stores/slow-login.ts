// Tells a slow server from a server that never answers. A login takes several round trips, so on a slow server it can
// exceed the usual `CONNECT_TIMEOUT_MS`. During a slow login, a second connection (the probe) sends a greeting. If the
// server answers the greeting, the login gets more time.
import { connect, type Socket } from 'node:net'
import { CONNECT_TIMEOUT_MS } from './unreachable.js'
import type { Host } from './url.js'

/** How long a login may take on a server that answers. */
export const LOGIN_TIMEOUT_MS = 20_000
/** The probe starts after this delay, so a quick login causes no second connection. */
const PROBE_AFTER_MS = 1_000

/**
 * Settles like `login`, but rejects with ETIMEDOUT if the host has not answered `greeting` within `CONNECT_TIMEOUT_MS`.
 * This function does not enforce `LOGIN_TIMEOUT_MS`: the database client must do that.
 */
export function rejectIfHostUnresponsive<T>(login: Promise<T>, host: Host, greeting: Uint8Array): Promise<T> {
  return new Promise((resolve, reject) => {
    let socket: Socket | undefined
    const timeout = setTimeout(reject, CONNECT_TIMEOUT_MS, new Error('ETIMEDOUT'))
    const probe = setTimeout(() => {
      socket = connect(host).on('error', () => {})
      socket.once('data', () => clearTimeout(timeout)).write(greeting)
    }, PROBE_AFTER_MS)
    void login.then(resolve, reject).finally(() => {
      clearTimeout(timeout)
      clearTimeout(probe)
      socket?.destroy()
    })
  })
}
