// An answer that arrives after the call timeout, but well before the lease's deadline, counts.
import { describe, expect, it } from 'vitest'
import { noRetry, StoreError } from '../../src/index.js'
import { kubernetesStore } from '../../src/stores/kubernetes/index.js'
import { memoryStore } from '../../src/stores/memory/index.js'
import { quorumStore } from '../../src/stores/quorum/index.js'
import { faultyStore, seededRandom } from '../../src/testing/index.js'
import { createVirtualApi } from '../stores/kubernetes/virtual-api.js'
import { createClientFixture, track } from './fixture.js'

describe.each([2_300, 9_000])('a store whose answers are %i ms late', (delayAfterMs) => {
  const slowWorld = () => {
    const world = createClientFixture()
    world.net.always('any', { delayAfterMs })
    return world
  }

  it.each([{ waitMs: 0 }, {}, { retry: noRetry }])(
    'grants a lease with the first answer, given %j',
    async (options) => {
      const { clock, client } = slowWorld()
      const lease = await clock.advanceUntil(client().acquire('k', options))
      expect(lease.remainingMs).toBe(27_000 - delayAfterMs)
    },
  )

  it('runs a schedule and serves partitions without a failure', async () => {
    const { clock, client, eventsOfType: eventsOf } = slowWorld()
    const leases = client()
    let runs = 0
    leases.schedule('report', 120_000, () => void runs++)
    const partitions = leases.partition('orders', { count: 2, settleMs: 0 })
    await clock.advance(400_000)
    expect([runs >= 3, partitions.owned.length, eventsOf('work-failed')]).toEqual([true, 2, []])
  })

  it('keeps the lease with a bounded number of renewals, and confirms its release', async () => {
    const { clock, client, net, readHolder: holder } = slowWorld()
    const leases = client()
    const lease = await clock.advanceUntil(leases.acquire('k'))
    await clock.advance(150_000)
    expect([lease.held, await holder('k')]).toEqual([true, 'process-1'])
    expect(net.callsOf('renew').length).toBeLessThanOrEqual(12 * Math.ceil(delayAfterMs / 2_000))
    expect(await clock.advanceUntil(lease.release())).toEqual({ is: 'released' })
  })

  it('refuses a taken key, confirms the withdrawal, and lets a grant be adopted', async () => {
    const { clock, client, memory, eventsOfType: eventsOf } = slowWorld()
    const grant = { key: 'k', claim: 'c', holder: 'elsewhere', token: 1 }
    await memory.acquire({ ...grant, ttlMs: 600_000 })
    expect(await clock.advanceUntil(client().tryAcquire('k'))).toBeNull()
    await clock.advance(120_000)
    expect(eventsOf('withdrawal-failed')).toEqual([])
    expect((await clock.advanceUntil(client().adopt(grant))).held).toBe(true)
  })

  it('confirms every renewal that the application makes itself', async () => {
    const { clock, client } = slowWorld()
    const lease = await clock.advanceUntil(client().acquire('k', { renew: false }))
    while (clock.monoMs() < 150_000) await clock.advanceUntil(lease.renew())
    expect(lease.held).toBe(true)
  })

  it('confirms a renewal of the application when the store has only just become slow', async () => {
    for (const renew of [true, false]) {
      const { clock, client, net } = createClientFixture()
      const lease = await client().acquire('k', { renew })
      await clock.advance(5_000)
      net.always('any', { delayAfterMs })
      await clock.advanceUntil(lease.renew())
      expect(lease.remainingMs).toBe(27_000 - delayAfterMs)
    }
  })

  it('grants 300 single attempts at once', async () => {
    const { clock, client } = slowWorld()
    const leases = client()
    const attempts = Array.from({ length: 300 }, (_, i) => leases.tryHold(`k${i}`, () => i))
    const results = await clock.advanceUntil(Promise.all(attempts))
    expect(results.filter(({ held }) => held)).toHaveLength(300)
  })

  it('accepts the late responses to inspect and revoke', async () => {
    const { clock, client, memory } = slowWorld()
    await memory.acquire({ key: 'k', claim: 'c', holder: 'elsewhere', ttlMs: 600_000 })
    const leases = client()
    expect((await clock.advanceUntil(leases.inspect('k'))).holders).toHaveLength(1)
    expect(await clock.advanceUntil(leases.revoke('k'))).toMatchObject([{ holder: 'elsewhere' }])
  })

  it('confirms the last renewal of minHoldMs', async () => {
    const { clock, client } = slowWorld()
    const lease = await clock.advanceUntil(client().acquire('k', { minHoldMs: 600_000 }))
    expect(await clock.advanceUntil(lease.release())).toEqual({ is: 'released' })
  })

  it('grants and keeps a lease as the nodes of a quorum, one of which hangs', async () => {
    const { clock, client } = createClientFixture()
    const nodes = [1, 2, 3].map(() => faultyStore(memoryStore({ clock }), { clock }))
    for (const node of nodes) node.always('any', { delayAfterMs })
    nodes[0]?.hang()
    const store = quorumStore(nodes, { clock, random: seededRandom(1) })
    const lease = await clock.advanceUntil(client({ store }).tryAcquire('k'))
    await clock.advance(100_000)
    expect(lease?.held).toBe(true)
    const first = await clock.advanceUntil(store.list()[Symbol.asyncIterator]().next())
    expect(first.value).toMatchObject({ key: 'k', state: 'held' })
  })
})

it('on Kubernetes with answers 3 s late, a new key is granted, kept and released', async () => {
  const { clock, api, delay } = createVirtualApi()
  delay.afterMs = 3_000
  const store = kubernetesStore(api, { namespace: 'default', clock, random: seededRandom(1) })
  const lease = await clock.advanceUntil(createClientFixture().client({ store, clock }).tryAcquire('k'))
  await clock.advance(200_000)
  expect(lease?.held).toBe(true)
  expect(await clock.advanceUntil(Promise.resolve(lease?.release()))).toEqual({ is: 'released' })
})

it('a grant that takes almost half of the ttl is renewed in time', async () => {
  const { clock, client, net } = createClientFixture()
  net.always('acquire', { delayAfterMs: 14_000 })
  const lease = await clock.advanceUntil(client().tryAcquire('k'))
  await clock.advance(60_000)
  expect(lease?.held).toBe(true)
})

it('renew() repeats a lost request, and fails after 14 s on an unresponsive store', async () => {
  const { clock, client, net } = createClientFixture()
  const lease = await client().acquire('k', { renew: false })
  net.next('renew', { dropBefore: true })
  await clock.advanceUntil(lease.renew())
  expect(lease.remainingMs).toBe(27_000)
  net.hang()
  const renewal = track(lease.renew())
  await clock.advance(13_999)
  expect(renewal.state()).toBe('waiting')
  await clock.advance(1)
  expect(renewal.error()).toMatchObject({ code: 'STORE_ERROR', outcome: 'unknown' })
})

it('a late grant ends the sleep of a waiting caller', async () => {
  const { clock, client, net } = createClientFixture()
  net.always('acquire', { delayAfterMs: 5_000 })
  net.dropWakeUps = true
  const lease = await clock.advanceUntil(client().acquire('k', { retry: () => 60_000 }))
  expect([lease.remainingMs, net.callsOf('acquire').length]).toEqual([22_000, 2])
})

it.each([
  [{ waitMs: 0 }, 17_000],
  [{ waitMs: 5_000 }, 5_000],
  [{ waitMs: 0, callTimeoutMs: 2_000 }, 4_000],
])('an acquire with %j on an unresponsive store fails after %i ms', async (options, afterMs) => {
  const { clock, client, net } = createClientFixture({ enforcesTimeouts: false })
  net.hang()
  const acquiring = track(client().acquire('k', options))
  await clock.advance(afterMs - 1)
  expect(acquiring.state()).toBe('waiting')
  await clock.advance(1)
  expect(acquiring.error()).toMatchObject({ code: 'STORE_ERROR', outcome: 'unknown' })
})

it("an error that arrives late is a single attempt's error, and the cause of later timeouts", async () => {
  const { clock, client, net, eventsOfType: eventsOf } = createClientFixture()
  const fail = new StoreError('the pool has no free connection', { outcome: 'none' })
  net.always('acquire', { delayBeforeMs: 5_000, fail })
  await expect(clock.advanceUntil(client().tryAcquire('k'))).rejects.toBe(fail)
  await expect(clock.advanceUntil(client().acquire('k'))).rejects.toBeInstanceOf(StoreError)
  expect(eventsOf('store-failing').at(-1)?.cause).toMatchObject({ cause: fail })
})

it('a lease is renewed on if a late answer makes a renewal due while a lost retry is still pending', async () => {
  const { clock, client, net } = createClientFixture()
  const lease = await clock.advanceUntil(client().acquire('k', { renewEveryMs: 1_000 }))
  net.next('renew', { delayAfterMs: 3_000 }, { dropBefore: true })
  await clock.advance(60_000)
  expect(lease.held).toBe(true)
})
