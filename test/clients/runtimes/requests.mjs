// Retries requests with an idempotency key, using the runtime's own Request, Response and errors.
import assert from 'node:assert/strict'
import { honoIdempotent, idempotent } from 'holdfast/http'
import { once } from 'holdfast/idempotency'
import { memoryRecords } from 'holdfast/memory'
import { Hono } from 'hono'

const options = { scope: () => 'acme' }
const createRequest = (method, init) =>
  new Request('http://shop.test/', { method, headers: { 'idempotency-key': 'k' }, ...init })

export async function requests() {
  await checkDisconnect()
  await checkHonoHeaders()
  await checkTimeout()
}

async function checkDisconnect() {
  const client = new AbortController()
  const handle = idempotent(memoryRecords(), options)
  const pay = handle((request) => {
    client.abort()
    return new Response(request.signal.aborted ? 'one' : 'one two')
  })

  await pay(createRequest('POST', { signal: client.signal }))

  assert.equal(await (await pay(createRequest('POST'))).text(), 'one two')
}

async function checkHonoHeaders() {
  const app = new Hono().use((c, next) => {
    c.header('x-renewed-token', c.env.token)
    c.header('cache-control', 'public')
    return next()
  })
  app.delete('/', honoIdempotent(memoryRecords(), options), (c) => c.json({}, 200, { 'cache-control': 'no-store' }))

  await app.fetch(createRequest('DELETE'), { token: 'token-of-ada' })
  const { headers } = await app.fetch(createRequest('DELETE'), {})

  assert.equal(headers.get('idempotency-replayed'), 'true')
  assert.equal(headers.get('x-renewed-token'), null)
  assert.equal(headers.get('cache-control'), 'no-store')
}

async function checkTimeout() {
  const records = memoryRecords()
  const pay = (work) => once(records, { key: 'k', fingerprint: 'f' }, work)
  async function timeOut() {
    const signal = AbortSignal.timeout(1)
    while (!signal.aborted) await new Promise((resolve) => setTimeout(resolve, 5))
    throw signal.reason
  }

  await assert.rejects(pay(timeOut), { name: 'TimeoutError' })

  await assert.rejects(pay(String), { code: 'UNKNOWN_OUTCOME' })
}
