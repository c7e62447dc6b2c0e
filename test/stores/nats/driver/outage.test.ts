// By default, the NATS client gives up reconnecting in a long outage. With the documented options, leases work again
// when the server is back. Without them, the error says which options to set.
import { readFileSync } from 'node:fs'
import { Kvm } from '@nats-io/kv'
import { connect } from '@nats-io/transport-node'
import { afterAll, beforeAll, expect, it, onTestFinished } from 'vitest'
import { createLeases } from '../../../../src/index.js'
import { natsStore } from '../../../../src/stores/nats/index.js'
import { waitUntil } from '../../../servers/waiting.js'
import { readDocumentedOptions } from '../../page-options.js'
import { NatsFixture, startRevocableLogin } from '../harness.js'

/** The client's default for `maxReconnectAttempts`. */
const DEFAULT_ATTEMPTS = 10
const FAST_RECONNECT = { reconnectTimeWait: 5, reconnectJitter: 0 }

let fixture: NatsFixture
beforeAll(async () => {
  fixture = await NatsFixture.start()
})
afterAll(() => fixture?.close())

/** Refuses more reconnects than the NATS client attempts by default, and then makes the server reachable again. */
async function setUpAfterLongOutage(bucketName: string, options: { maxReconnectAttempts?: number }) {
  const proxy = await fixture.startProxy()
  const connection = await connect({ servers: `127.0.0.1:${proxy.port}`, ...FAST_RECONNECT, ...options })
  const leases = createLeases({ store: natsStore(await new Kvm(connection).create(bucketName)) })
  await (await leases.acquire('k')).release()

  proxy.refuse()
  proxy.cut()
  const attemptsBefore = proxy.counts.accepted
  await waitUntil(
    'the client to give up, or to exceed its default attempts',
    () => connection.isClosed() || proxy.counts.accepted > attemptsBefore + 2 * DEFAULT_ATTEMPTS,
  )
  proxy.heal()

  const close = async () => {
    await leases.close()
    await connection.close()
  }
  return { leases, close }
}

it.each(['docs/stores/nats.md', 'src/stores/nats/leases/store.ts'])(
  'with the connect options that %s shows, leases can be acquired after a long outage',
  async (file) => {
    const [, attempts] = /connect\(\{[^}]*maxReconnectAttempts: (-?\d+)/.exec(readFileSync(file, 'utf8')) ?? []
    const options = attempts === undefined ? {} : { maxReconnectAttempts: Number(attempts) }
    const { leases, close } = await setUpAfterLongOutage(file.replace(/\W/g, ''), options)

    const lease = await leases.acquire('k', { waitMs: 20_000 })

    expect(lease.held).toBe(true)
    await lease.release()
    await close()
  },
)

it('with the documented options, a connection recovers after authentication has failed several times', async () => {
  const login = await startRevocableLogin(fixture.server, onTestFinished)
  const connection = await connect({
    ...readDocumentedOptions('nats', 'connect'),
    ...FAST_RECONNECT,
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

it('after the client has given up reconnecting, acquire fails permanently and names the options to set', async () => {
  const { leases, close } = await setUpAfterLongOutage('default', {})

  await expect(leases.acquire('k', { waitMs: Number.POSITIVE_INFINITY })).rejects.toMatchObject({
    permanent: true,
    message: expect.stringContaining('maxReconnectAttempts: -1 and ignoreAuthErrorAbort: true'),
  })
  await close()
})

it('a call on a half-open connection fails and names the options that replace such connections', async () => {
  const proxy = await fixture.startProxy()
  const store = await fixture.createStore('silent', proxy.port)

  proxy.halfOpen('server')

  await expect(store.inspect('k')).rejects.toThrow(
    /the bucket still exists.*its own connection, with pingInterval: 3000 and maxReconnectAttempts: -1/,
  )
})
