// A TCP proxy that simulates a distant server by delaying every reply of a local one. Node's timers are too coarse for
// a delay of 1 ms, so it sleeps with `Atomics.wait` instead.
import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import { serve } from '../../test/cache/remote.js'

const HOST = '127.0.0.1'
/** The longest sleep between two reads of the sockets. */
const MAX_SLEEP_MS = 0.1
/** This buffer is never notified, so waiting on it always lasts until the timeout. */
const sleepBuffer = new Int32Array(new SharedArrayBuffer(4))

const pendingReplies: { dueAtMs: number; to: Socket; data: Buffer }[] = []

function deliver(): void {
  Atomics.wait(sleepBuffer, 0, 0, Math.min(MAX_SLEEP_MS, (pendingReplies[0]?.dueAtMs ?? 0) - performance.now()))
  for (
    let next = pendingReplies[0];
    next !== undefined && next.dueAtMs <= performance.now();
    next = pendingReplies[0]
  ) {
    pendingReplies.shift()
    next.to.write(next.data)
  }
  if (pendingReplies.length > 0) setImmediate(deliver)
}

const functions = {
  /** Returns the port of the proxy. */
  async listen(serverPort: number, delayMs: number) {
    const proxy = createServer({ noDelay: true }, (client) => {
      const server = connect({ port: serverPort, host: HOST, noDelay: true })
      client.pipe(server)
      server.on('data', (data: Buffer) => {
        // `deliver` reschedules itself until the queue is empty, so only the first reply has to start it.
        if (pendingReplies.push({ dueAtMs: performance.now() + delayMs, to: client, data }) === 1) setImmediate(deliver)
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
