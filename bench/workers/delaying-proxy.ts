// A TCP proxy that delays every reply of a local server by the same time. Node's timers are too coarse for 1 ms.
import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import { serve } from '../../test/cache/remote.js'

const HOST = '127.0.0.1'
/** The longest sleep between two reads of the sockets. */
const NAP_MS = 0.1
const neverSet = new Int32Array(new SharedArrayBuffer(4))

const replies: { dueMs: number; to: Socket; data: Buffer }[] = []

function deliver(): void {
  Atomics.wait(neverSet, 0, 0, Math.min(NAP_MS, (replies[0]?.dueMs ?? 0) - performance.now()))
  for (let next = replies[0]; next !== undefined && next.dueMs <= performance.now(); next = replies[0]) {
    replies.shift()
    next.to.write(next.data)
  }
  if (replies.length > 0) setImmediate(deliver)
}

const functions = {
  /** Returns the port of the proxy. */
  async listen(serverPort: number, delayMs: number) {
    const proxy = createServer({ noDelay: true }, (client) => {
      const server = connect({ port: serverPort, host: HOST, noDelay: true })
      client.pipe(server)
      server.on('data', (data: Buffer) => {
        if (replies.push({ dueMs: performance.now() + delayMs, to: client, data }) === 1) setImmediate(deliver)
      })
      client.on('error', () => {}).on('close', () => server.destroy())
      server.on('error', () => {}).on('close', () => client.destroy())
    })
    await once(proxy.listen(0, HOST), 'listening')
    return (proxy.address() as AddressInfo).port
  },
}

export type DelayingProxy = typeof functions
serve(functions)
