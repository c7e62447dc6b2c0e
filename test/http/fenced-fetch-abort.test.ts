// @module-tag isolated
// An abort must end a stalled request of `fencedFetch`, even after a garbage collection. A Request forwards an abort
// only until it is collected, so `fencedFetch` has to keep its Requests alive for as long as the response's body.
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { describe, expect, it, onTestFinished } from 'vitest'
import { deferred } from '../../src/core/deferred.js'
import { fencedFetch } from '../../src/http/index.js'
import { collectGarbage } from './garbage.js'
import { listen } from './servers.js'

const grant = { key: 'invoice:42', token: 7, claim: 'claim', holder: '' }
const fakeLease = (signal = new AbortController().signal) => ({ grant, signal, assertHeld() {} })

describe.each<[string, (url: string, signal: AbortSignal) => Promise<Response>]>([
  ['the lease', (url, signal) => fencedFetch(fakeLease(signal))(url)],
  ['the options', (url, signal) => fencedFetch(fakeLease())(url, { signal })],
  ['a Request', (url, signal) => fencedFetch(fakeLease())(new Request(url, { signal }))],
])('the signal of %s', (_, send) => {
  it('aborts stalled headers and bodies after a garbage collection, with or without a redirect', async () => {
    const paths = ['/headers', '/body', '/redirect/headers', '/redirect/body']
    const controller = new AbortController()
    const allArrived = deferred()
    let arrivedCount = 0
    // /headers sends nothing, and /body sends only the start of its body.
    const server = createServer(({ url = '' }, res) => {
      if (url.startsWith('/redirect')) return void res.writeHead(307, { location: url.replace('/redirect', '') }).end()
      if (url === '/body') res.write('the start')
      if (++arrivedCount === paths.length) allArrived.resolve()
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

// `fencedFetch` uses the body as the key of a WeakMap, which accepts none of these values.
it.each(['paid', null, undefined])(
  'fencedFetch returns the response of a fake fetch whose body is %s',
  async (body) => {
    const response = { status: 200, headers: new Headers(), body }
    const send = fencedFetch(fakeLease(), { fetch: async () => response as never })

    expect(await send('http://billing.test/')).toBe(response)
  },
)
