// Cancels the statement of a pg connection that is about to be closed. Postgres does not notice a closed connection while
// its statement waits for a lock. Without the cancellation, each new attempt would take one more of `max_connections`.
import type { Clock } from '../../../core/clock.js'
import { waitAtMost } from '../../../core/time-limit.js'

/** A dead host never takes the request. */
const CANCEL_MS_MAX = 500

interface Wire {
  readonly stream: { readonly remoteAddress?: string; readonly remotePort?: number; destroy(): void }
  on(event: 'connect' | 'end' | 'error', listener: () => void): void
  connect(portOrPath: number | string, host?: string): void
  cancel(processId: number, secretKey: number): void
}

// Private API of pg: connection, processID and secretKey, because a pooled client has no method that cancels.
interface Internals {
  readonly connection?: Wire
  readonly processID: number
  readonly secretKey: number
  readonly host?: string
  readonly port: number
}

/** Never rejects. Close the connection only afterwards, or PgBouncer cannot tell which statement is meant. */
export async function cancelStatement(clock: Clock, client: object): Promise<void> {
  const { connection, processID, secretKey, host, port } = client as Internals
  if (typeof connection?.cancel !== 'function') return
  // After a failover, the host's name can lead to another server.
  const { remoteAddress, remotePort = port } = connection.stream
  if (remoteAddress === undefined && !host?.startsWith('/')) return
  const wire = new (connection.constructor as new () => Wire)()
  const sent = new Promise<void>((resolve) => {
    wire.on('connect', () => wire.cancel(processID, secretKey))
    wire.on('end', resolve)
    wire.on('error', resolve)
    if (remoteAddress === undefined) wire.connect(`${host}/.s.PGSQL.${port}`)
    else wire.connect(remotePort, remoteAddress)
  })
  await waitAtMost(
    clock,
    CANCEL_MS_MAX,
    sent.catch(() => {}),
  )
  wire.stream.destroy()
}
