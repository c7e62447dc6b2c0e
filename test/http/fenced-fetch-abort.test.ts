// An abort ends a stalled request of `fencedFetch`, also after a garbage collection.
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { describe, expect, it, onTestFinished } from 'vitest'
import { deferred } from '../../src/core/deferred.js'
import { fencedFetch } from '../../src/http/index.js'
import { collectGarbage } from './garbage.js'
import { listen } from './servers.js'

const grant = { key: 'invoice:42', token: 7, claim: 'claim', holder: '' }
const leaseWith = (signal = new AbortController().signal) => ({ grant, signal, assertHeld() {} })

describe.each<[string, (url: string, signal: AbortSignal) => Promise<Response>]>([
  ['the lease', (url, signal) => fencedFetch(leaseWith(signal))(url)],
  ['the options', (url, signal) => fencedFetch(leaseWith())(url, { signal })],
  ['a Request', (url, signal) => fencedFetch(leaseWith())(new Request(url, { signal }))],
])('the signal of %s', (_, send) => {
  it('aborts stalled headers and bodies, also behind a redirect', async () => {
    const paths = ['/headers', '/body', '/redirect/headers', '/redirect/body']
    const [controller, allArrived] = [new AbortController(), deferred()]
    let arrived = 0
    const server = createServer(({ url = '' }, res) => {
      if (url.startsWith('/redirect')) return void res.writeHead(307, { location: url.replace('/redirect', '') }).end()
      if (url === '/body') res.write('the start')
      if (++arrived === paths.length) allArrived.resolve()
    })
    onTestFinished((await listen(server)).close)
    const stalled: Promise<unknown>[] = []
    for (const path of paths) {
      const response = send(`http://127.0.0.1:${(server.address() as AddressInfo).port}${path}`, controller.signal)
      stalled.push(path.endsWith('/body') ? (await response).text() : response)
    }
    await allArrived.promise
    await collectGarbage()
    controller.abort()
    await Promise.all(stalled.map((request) => expect(request).rejects.toMatchObject({ name: 'AbortError' })))
  })
})

it.each(['paid', null, undefined])('a double of fetch can respond with the body %s', async (body) => {
  const response = { status: 200, headers: new Headers(), body }
  expect(await fencedFetch(leaseWith(), { fetch: async () => response as never })('http://billing.test/')).toBe(
    response,
  )
})
