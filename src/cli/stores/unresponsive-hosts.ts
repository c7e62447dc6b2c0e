// If a URL lists several hosts, database clients try them in order. At an unresponsive host, which accepts a connection
// and never answers, a client uses up its whole timeout or waits forever. So this file first probes all hosts at once.
import { connect, type Socket } from 'node:net'
import { type ConnectionOptions, connect as connectTls } from 'node:tls'
import type { Host } from './url.js'

/** Once one host has answered, the other hosts have this much time to answer too. */
const GRACE_MS = 250
/** If no host answers within this time, none counts as unresponsive. */
const PROBE_TIMEOUT_MS = 2_000

/** Bytes to which a server replies before any login. A NATS server speaks first. */
export const PROBE_GREETINGS = {
  nats: new Uint8Array(),
  redis: new TextEncoder().encode('PING\r\n'),
  /** GSSENCRequest, which unlike SSLRequest leaves no error in the server's log. */
  postgres: Uint8Array.of(0, 0, 0, 8, 4, 210, 22, 48),
}

/**
 * Splits the hosts into the unresponsive ones (`silent`) and the others, and keeps their order. A host that refuses the
 * connection is among the others, because a client moves on from it at once.
 */
export async function findUnresponsiveHosts(
  hosts: readonly Host[],
  greeting: Uint8Array,
  tls?: ConnectionOptions,
): Promise<{ others: Host[]; silent: Host[] }> {
  const pending = new Set(hosts.length > 1 ? hosts : [])
  const sockets: Socket[] = []
  const timers: NodeJS.Timeout[] = []
  let hasAnswer = false

  await new Promise<void>((resolve) => {
    if (pending.size === 0) return resolve()
    timers.push(setTimeout(resolve, PROBE_TIMEOUT_MS))
    for (const host of pending) {
      const finishProbe = (): void => {
        const wasPending = pending.delete(host)
        if (wasPending && pending.size === 0) resolve()
      }
      const socket = tls === undefined ? connect(host) : connectTls({ ...tls, ...host })
      sockets.push(socket.on('error', finishProbe).on('end', finishProbe))
      socket.once('data', () => {
        hasAnswer = true
        timers.push(setTimeout(resolve, GRACE_MS))
        finishProbe()
      })
      socket.write(greeting)
    }
  })

  const silent = hasAnswer ? [...pending] : []
  for (const timer of timers) clearTimeout(timer)
  for (const socket of sockets) socket.destroy()
  return { others: hosts.filter((host) => !silent.includes(host)), silent }
}

/** Unresponsive hosts stay in the list, since they may recover. */
export async function moveUnresponsiveHostsLast(...args: Parameters<typeof findUnresponsiveHosts>): Promise<Host[]> {
  const { others, silent } = await findUnresponsiveHosts(...args)
  return [...others, ...silent]
}
