// When the store reports a reconnect, the server may have lost leases, so the client renews them early to find out.
import { expect, it } from 'vitest'
import { type LeaseStore, StoreError } from '../../src/index.js'
import { CLOCK_START_MS, createClientFixture } from './fixture.js'

function createReconnectingFixture() {
  const fixture = createClientFixture()
  const listeners = new Set<() => void>()
  const listen = (listener: () => void) => {
    listeners.add(listener)
    return () => void listeners.delete(listener)
  }
  const store: LeaseStore = { ...fixture.net, reconnects: { listen } }

  async function reconnectAndAdvance(ms: number) {
    for (const listener of listeners) listener()
    await fixture.clock.advance(ms)
  }
  const readRenewalTimesMs = () => fixture.net.callsOf('renew').map(({ sentMs }) => sentMs - CLOCK_START_MS)
  return { ...fixture, store, listeners, reconnectAndAdvance, readRenewalTimesMs }
}

it('a reconnect renews held leases immediately, except those with renew: false', async () => {
  const { net, client, store, reconnectAndAdvance } = createReconnectingFixture()
  const leases = client({ store })
  await leases.acquire('renewed')
  await leases.acquire('fixed', { renew: false })

  await reconnectAndAdvance(10)

  expect(net.callsOf('renew').flatMap(({ request }) => request.map(({ key }) => key))).toEqual(['renewed'])
})

it('a reconnect aborts the signal of a lease that the store no longer has', async () => {
  const { memory, client, store, reconnectAndAdvance } = createReconnectingFixture()
  const { signal, grant } = await client({ store }).acquire('k')
  await memory.withdraw('k', grant.claim)

  await reconnectAndAdvance(10)

  expect(signal.aborted).toBe(true)
})

it('frequent reconnects cause one renewal a second, and the last reconnect is not ignored', async () => {
  const { clock, client, store, reconnectAndAdvance, readRenewalTimesMs } = createReconnectingFixture()
  await client({ store }).acquire('k')

  for (let i = 0; i < 25; i++) await reconnectAndAdvance(100)
  await clock.advance(5_000)

  expect(readRenewalTimesMs()).toEqual([0, 1_000, 2_000, 3_000])
})

it('frequent reconnects do not defeat the backoff of failing renewals', async () => {
  const { client, store, reconnectAndAdvance } = createReconnectingFixture()
  let renewals = 0
  const renew = async () => {
    renewals++
    throw new StoreError('the shard is down', { outcome: 'none' })
  }
  await client({ store: { ...store, renew } }).acquire('k')

  const reconnects = 500
  for (let i = 0; i < reconnects; i++) await reconnectAndAdvance(20)

  // Ten seconds allow ten early renewals, besides the retries.
  expect(renewals).toBeLessThan(reconnects / 10)
})

it('a reconnect never postpones a renewal that is due sooner', async () => {
  const { client, store, reconnectAndAdvance } = createReconnectingFixture()
  const lease = await client({ store }).acquire('k', { ttlMs: 600 })

  for (let i = 0; i < 30; i++) await reconnectAndAdvance(100)

  expect(lease.held).toBe(true)
})

it('a client listens only while it has leases', async () => {
  const { client, store, listeners } = createReconnectingFixture()
  const leases = client({ store })

  for (const key of ['a', 'b']) await leases.hold(key, () => expect(listeners.size).toBe(1))

  expect(listeners.size).toBe(0)
})

it('a wrapper that expects a promise from each method of the store sees no call for reconnects', async () => {
  const { client, store, listeners } = createReconnectingFixture()
  const calledNames: unknown[] = []
  const wrapper = new Proxy(store, {
    get(target, name) {
      const member = Reflect.get(target, name)
      if (typeof member !== 'function') return member
      return (...args: unknown[]) => member(...args).finally(() => calledNames.push(name))
    },
  })

  await client({ store: wrapper }).hold('k', () => expect(listeners.size).toBe(1))

  expect(calledNames).toEqual(['acquire', 'release'])
})

it('a Proxy may return a function for each member that the store does not have', async () => {
  const { client, net } = createReconnectingFixture()
  const missing = () => Promise.reject(new TypeError('not a function'))
  const store = new Proxy(net, { get: (target, name) => Reflect.get(target, name) ?? missing })

  expect(await client({ store }).hold('k', () => 'done')).toBe('done')
})

it('a wrapper may make listen asynchronous', async () => {
  const { client, store } = createReconnectingFixture()
  const listen = async (listener: () => void) => store.reconnects?.listen(listener)

  expect(await client({ store: { ...store, reconnects: { listen } as never } }).hold('k', () => 'done')).toBe('done')
})
