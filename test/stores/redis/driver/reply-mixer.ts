// A proxy that swaps, drops and repeats whole replies of Redis, so that a client pairs them with the wrong commands.
import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import type { Random } from '../../../../src/core/random.js'

/** The share of replies that suffers each of the three faults. */
const FAULT_RATE = 0.02
const FAULTS = ['swap', 'drop', 'repeat'] as const

/** Returns the position after the RESP value that begins at `start`, or undefined if the value is incomplete. */
function findValueEnd(bytes: Buffer, start: number): number | undefined {
  const lineEnd = bytes.indexOf('\r\n', start)
  if (lineEnd < 0) return undefined
  const type = String.fromCharCode(bytes[start] as number)
  const size = Number(bytes.toString('latin1', start + 1, lineEnd))
  let end: number | undefined = lineEnd + 2

  if ('$=!'.includes(type) && size >= 0) return end + size + 2 <= bytes.length ? end + size + 2 : undefined

  const elementCount = type === '%' ? 2 * size : '*~>'.includes(type) ? size : 0
  for (let i = 0; i < elementCount && end !== undefined; i++) end = findValueEnd(bytes, end)
  return end
}

function onEachReply(socket: Socket, listener: (reply: Buffer) => void): void {
  let unread = Buffer.alloc(0)
  socket.on('data', (chunk) => {
    unread = Buffer.concat([unread, chunk])
    for (let end = findValueEnd(unread, 0); end !== undefined; end = findValueEnd(unread, 0)) {
      listener(unread.subarray(0, end))
      unread = unread.subarray(end)
    }
  })
}

/** Handshakes and subscriptions are left alone: the faults begin when a connection has sent its first script. */
export async function startReplyMixer(serverPort: number, random: Random) {
  const counts = { swap: 0, drop: 0, repeat: 0 }
  const sockets = new Set<Socket>()
  let isMixing = true

  function link(client: Socket): void {
    const server = connect(serverPort, '127.0.0.1')
    for (const [socket, peer] of [
      [client, server],
      [server, client],
    ] as const) {
      sockets.add(socket.setNoDelay())
      socket.on('error', () => {}).on('close', () => peer.destroy())
    }

    let hasSentScript = false
    client.on('data', (chunk) => {
      hasSentScript ||= /evalsha/i.test(chunk.toString('latin1'))
      server.write(chunk)
    })

    /** Sent after the next reply for a swap, and before it for a repeat. */
    let kept: { fault: 'swap' | 'repeat'; reply: Buffer } | undefined
    onEachReply(server, (reply) => {
      if (kept !== undefined) {
        client.write(Buffer.concat(kept.fault === 'swap' ? [reply, kept.reply] : [kept.reply, reply]))
        kept = undefined
        return
      }

      const fault = isMixing && hasSentScript ? FAULTS[Math.floor(random.unit() / FAULT_RATE)] : undefined
      if (fault !== undefined) counts[fault]++
      if (fault === 'swap' || fault === 'repeat') kept = { fault, reply }
      if (fault === undefined || fault === 'repeat') client.write(reply)
    })
  }

  const proxy = createServer(link).listen(0, '127.0.0.1')
  await once(proxy, 'listening')
  return {
    port: (proxy.address() as AddressInfo).port,
    counts,
    /** Adds no more faults. Connections whose replies are already shifted stay that way. */
    stopMixing() {
      isMixing = false
    },
    close() {
      for (const socket of sockets) socket.destroy()
      proxy.close()
    },
  }
}
