// A handler charges a card, and then fails with an error that becomes a 4xx. That frees the key if the application
// rejects the request, but not if it only passes on a failed call to another service.
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import Stripe from 'stripe'
import { describe, expect, it, onTestFinished } from 'vitest'
import { freePort } from '../servers/ports.js'
import { ROUTE_SERVERS } from './route-servers.js'
import { listen } from './servers.js'

const host = '127.0.0.1'

async function callRateLimitedProvider(): Promise<unknown> {
  const provider = createServer((_req, res) => res.writeHead(429).end('{"error":{"message":"slow down"}}'))
  onTestFinished((await listen(provider)).close)
  const { port } = provider.address() as AddressInfo
  return await new Stripe('sk_test_1', { host, port, protocol: 'http', maxNetworkRetries: 0 }).invoices.create({})
}

describe.each(ROUTE_SERVERS)('$name', ({ create, createConflict }) => {
  async function postTwice(afterCharge: () => Promise<unknown>): Promise<{ statuses: number[]; charges: number }> {
    let charges = 0
    const server = await create(async () => {
      charges++
      await afterCharge()
      return 'paid'
    })
    const { send, close } = await listen(server)
    onTestFinished(close)

    const post = async () => (await send('/', { method: 'POST', headers: { 'idempotency-key': 'k' } })).status
    return { statuses: [await post(), await post()], charges }
  }

  it("a retry does not charge again after an SDK's 429", async () => {
    expect(await postTwice(callRateLimitedProvider)).toEqual({ statuses: [429, 500], charges: 1 })
  })

  it('a retry does not charge again after an error with an attached response, as axios throws', async () => {
    const response = new Response(null, { status: 404, headers: { date: 'Tue, 01 Jan 2030 00:00:00 GMT' } })
    const error = Object.assign(new Error('failed'), { status: 404, response })

    expect(await postTwice(() => Promise.reject(error))).toEqual({ statuses: [404, 500], charges: 1 })
  })

  it('a retry does not charge again after a network error that the error handler turns into a 400', async () => {
    const closedPort = await freePort()

    expect(await postTwice(() => fetch(`http://${host}:${closedPort}`))).toEqual({ statuses: [400, 500], charges: 1 })
  })

  it.each([
    ['a validation error', new (class ValidationError extends Error {})(), 400],
    [
      'an error with headers to send',
      Object.assign(new Error(), { status: 429, headers: { 'retry-after': '1' } }),
      429,
    ],
    ["the application's 409 for a timeout", createConflict(new DOMException('', 'TimeoutError')), 409],
  ])('a retry runs the handler after %s', async (_, error, status) => {
    expect(await postTwice(() => Promise.reject(error))).toEqual({ statuses: [status, status], charges: 2 })
  })
})
