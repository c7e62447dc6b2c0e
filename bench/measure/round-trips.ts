// A proxy that counts round trips on the wire. A new round trip begins when a client sends data after a response.
import { once } from 'node:events'
import { type AddressInfo, connect, createServer } from 'node:net'
import { pipeline } from 'node:stream'
import { tcpProxy } from 'holdfast/testing/proxy'
import type { Defer } from '../harness/benchmark.js'
import { spread } from '../harness/statistics.js'

/** Responses are delayed, so that pipelined requests all arrive before the first response, and count once. */
const DELAY_MS = 5
/** The median of several calls excludes occasional traffic: authentication, heartbeats and preparing statements. */
const CALLS = 7

export interface CountingProxy {
  readonly port: number
  /** Returns the median for several calls, which are numbered from 0. */
  usualRoundTrips(call: (n: number) => Promise<unknown>): Promise<number>
}

export async function countingProxy(serverPort: number, defer: Defer): Promise<CountingProxy> {
  const delayingProxy = await tcpProxy({ port: serverPort })
  defer(() => delayingProxy.close())
  delayingProxy.slow(DELAY_MS, 'toClient')

  let roundTrips = 0
  const proxy = createServer({ noDelay: true }, (client) => {
    const server = connect({ port: delayingProxy.port, host: delayingProxy.host, noDelay: true })
    let awaitsResponse = false
    client.on('data', () => {
      if (!awaitsResponse) roundTrips++
      awaitsResponse = true
    })
    server.on('data', () => {
      awaitsResponse = false
    })
    pipeline(client, server, client, () => {}) // The client reports a broken connection.
  })
  await once(proxy.listen(0, delayingProxy.host), 'listening')
  defer(() => proxy.close())

  return {
    port: (proxy.address() as AddressInfo).port,
    async usualRoundTrips(call) {
      const counts: number[] = []
      for (let n = 0; n < CALLS; n++) {
        const before = roundTrips
        await call(n)
        counts.push(roundTrips - before)
      }
      return spread(counts).median
    },
  }
}
