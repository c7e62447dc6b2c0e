// The server is away for longer than the NATS client tries to reach it: with the options of the documentation leases
// work again when it is back, and without them the error says what to set.
import { readFileSync } from 'node:fs'
import { Kvm } from '@nats-io/kv'
import { connect } from '@nats-io/transport-node'
import { afterAll, beforeAll, expect, it, onTestFinished } from 'vitest'
import { createLeases } from '../../../../src/index.js'
import { natsStore } from '../../../../src/stores/nats/index.js'
import { waitUntil } from '../../../servers/waiting.js'
import { readDocumentedOptions } from '../../page-options.js'
import { NatsFixture, startRevocableLogin } from '../harness.js'

/** What the client tries when `maxReconnectAttempts` is not given. */
const DEFAULT_ATTEMPTS = 10

let bench: NatsFixture
beforeAll(async () => {
  bench = await NatsFixture.start()
})
afterAll(() => bench?.close())

/**
 * Leases over a connection that has met more refusals than the client bears by default, and whose server can be reached
 * again.
 */
async function afterOutage(bucket: string, options: { maxReconnectAttempts?: number }) {
  const proxy = await bench.startProxy()
  const quick = { reconnectTimeWait: 5, reconnectJitter: 0 }
  const connection = await connect({ servers: `127.0.0.1:${proxy.port}`, ...quick, ...options })
  const leases = createLeases({ store: natsStore(await new Kvm(connection).create(bucket)) })
  await (await leases.acquire('k')).release()
  proxy.refuse()
  proxy.cut()
  const before = proxy.counts.accepted
  await waitUntil('refusals', () => connection.isClosed() || proxy.counts.accepted > before + 2 * DEFAULT_ATTEMPTS)
  proxy.heal()
  const end = async () => {
    await leases.close()
    await connection.close()
  }
  return { leases, end }
}

it.each(['docs/stores/nats.md', 'src/stores/nats/leases/store.ts'])(
  'with the options that %s gives to connect, leases can be acquired after a long outage',
  async (file) => {
    const [, attempts] = /connect\(\{[^}]*maxReconnectAttempts: (-?\d+)/.exec(readFileSync(file, 'utf8')) ?? []
    const options = attempts === undefined ? {} : { maxReconnectAttempts: Number(attempts) }
    const { leases, end } = await afterOutage(file.replace(/\W/g, ''), options)
    const lease = await leases.acquire('k', { waitMs: 20_000 })
    expect(lease.held).toBe(true)
    await lease.release()
    await end()
  },
)

it('with the options of the docs, a connection works again after the server has refused its login several times', async () => {
  const login = await startRevocableLogin(bench.server, onTestFinished)
  const quick = { reconnectTimeWait: 5, reconnectJitter: 0 }
  const connection = await connect({
    ...readDocumentedOptions('nats', 'connect'),
    ...quick,
    servers: `127.0.0.1:${login.port}`,
  })
  onTestFinished(() => connection.close())
  const store = natsStore(await new Kvm(connection).create('refused'))
  login.revoke()
  let attempts = 0
  for await (const { type } of connection.status()) if (type === 'reconnecting' && ++attempts > 3) break
  login.restore()
  expect(connection.isClosed()).toBe(false)
  await expect.poll(() => store.inspect('k')).toBeNull()
})

it('a client that has given up after an outage fails each acquire at once, with the option that prevents it', async () => {
  const { leases, end } = await afterOutage('default', {})
  await expect(leases.acquire('k', { waitMs: Number.POSITIVE_INFINITY })).rejects.toMatchObject({
    permanent: true,
    message: expect.stringContaining('maxReconnectAttempts: -1 and ignoreAuthErrorAbort: true'),
  })
  await end()
})

it('a call on a half-open connection fails with the option that replaces such connections', async () => {
  const proxy = await bench.startProxy()
  const store = await bench.createStore('silent', proxy.port)
  proxy.halfOpen('server')
  await expect(store.inspect('k')).rejects.toThrow(
    /the bucket still exists.*its own connection, with pingInterval: 3000 and maxReconnectAttempts: -1/,
  )
})
