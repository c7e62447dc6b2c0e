// Five real Redis masters, of which some hang, restart empty or are partitioned while clients compete for a key. The
// history is checked afterwards: overlapping leases, the order of tokens, and the writes to a fenced register.
// faults.test.ts checks in virtual time how long calls take while nodes hang.
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { createLeases, LeaseLostError, type LeaseStore, StaleTokenError } from '../../../../src/index.js'
import { redisCli } from '../../../servers/redis.js'
import { realSleep, waitUntil } from '../../../servers/waiting.js'
import { HOUR_MS, makeAcquireRequest, makeGrant, uniqueName } from '../../redis/harness.js'
import {
  acquireOrThrow,
  expectSafeHistory,
  type LeaseHistory,
  LONG_TIMEOUTS,
  QuorumFixture,
  Registers,
  readClaims,
  runLeaseWorker,
} from '../harness.js'

const valueOrError = (promise: Promise<unknown>): Promise<unknown> => promise.catch((error: unknown) => error)

describe('five masters', () => {
  const fixture = QuorumFixture.forSuite(5)
  let registers: Registers
  /** A store on each master, which no proxy disturbs. */
  let directNodes: LeaseStore[]
  beforeAll(async () => {
    registers = await Registers.start()
    directNodes = await fixture.connectDirectly()
  })
  afterAll(() => registers.stop())

  const claimsOnMasters = (key: string) => readClaims(directNodes, key)
  const freeze = (...indexes: number[]) => Promise.all(indexes.map((index) => fixture.masters.at(index).freeze()))
  const thaw = (...indexes: number[]) => indexes.map((index) => fixture.masters.at(index).thaw())
  const restartEmpty = async (...indexes: number[]) => {
    const restart = async (index: number) => {
      await fixture.masters.at(index).kill()
      await fixture.masters.at(index).start()
    }
    await Promise.all(indexes.map(restart))
  }

  /**
   * A grant is answered as soon as a majority has it. If a master were killed with the acquire in flight, the client
   * would send it again after the restart. So this reads through the holder's connections, behind all its requests.
   */
  const waitUntilGrantedEverywhere = (holderNodes: readonly LeaseStore[], key: string, claim: string) =>
    waitUntil('the grant on every node', async () =>
      (await readClaims(holderNodes, key)).every((nodeClaim) => nodeClaim === claim),
    )

  const waitUntilFreeEverywhere = (key: string) =>
    waitUntil('the key to be free on every node', async () =>
      (await claimsOnMasters(key)).every((claim) => claim === undefined),
    )

  /** Three clients compete for a key. They must get leases both before and after `disturb` runs. */
  async function competeDuring(
    key: string,
    disturb: (waitForGrants: (phase: string) => Promise<void>) => Promise<void>,
  ) {
    const history: LeaseHistory = { periods: [], grants: [], lateTokens: [] }
    const shutdown = new AbortController()
    const clients = await Promise.all(['p1', 'p2', 'p3'].map(() => fixture.connect({ nodeTimeoutMs: 500 })))
    const workers = clients.map(({ store }, i) =>
      runLeaseWorker(key, `p${i + 1}`, store, registers, history, shutdown.signal, { ttlMs: 3_000, holdMs: 20 }),
    )
    const waitForGrants = async (phase: string) => {
      const grantsBefore = history.grants.length
      await waitUntil(`grants ${phase}`, () => history.grants.length > grantsBefore + 3)
    }

    await waitForGrants('before')
    await disturb(waitForGrants)
    await waitForGrants('afterwards')

    shutdown.abort()
    await Promise.all(workers)
    return history
  }

  it.each([1, 2])(
    'with %i of five masters hung, locks keep working, and no lease is left afterwards',
    async (count) => {
      const hungIndexes = [1, 3].slice(0, count)
      const key = uniqueName()
      const { store, nodes } = await fixture.connect({ nodeTimeoutMs: 20_000 })
      await acquireOrThrow(store, key, 'warm-up')
      // The slowest node is needed for the next majority, and may not have received the acquire and release yet.
      await waitUntilGrantedEverywhere(nodes, key, 'warm-up')
      await store.release(makeGrant(key, 'warm-up'))
      await waitUntilFreeEverywhere(key)

      await freeze(...hungIndexes)
      try {
        const token = await acquireOrThrow(store, key, 'a')
        expect(await store.acquire(makeAcquireRequest(key, 'b'))).toMatchObject({ is: 'held', holder: 'holder of a' })
        expect(await store.renew([{ key, claim: 'a', ttlMs: HOUR_MS }])).toMatchObject([{ is: 'renewed' }])
        expect(await store.inspect(key)).toMatchObject({ claim: 'a', token })
        expect(await store.release(makeGrant(key, 'a', token))).toEqual({ is: 'released' })

        const contendedKey = uniqueName()
        const history = await competeDuring(contendedKey, () => realSleep(1_000))
        await expectSafeHistory(contendedKey, history, registers)
      } finally {
        thaw(...hungIndexes)
      }

      await waitUntilFreeEverywhere(key)
    },
  )

  it('with three of five masters hung, acquires get StoreError, and a lease is lost at its deadline', async () => {
    const key = uniqueName()
    const { store } = await fixture.connect({ nodeTimeoutMs: 300 })
    const leases = createLeases({ store, closeStore: false, ttlMs: 2_000 })
    const lease = await leases.acquire(key, { waitMs: 30_000 })

    await freeze(0, 1, 2)
    try {
      const storeError = { code: 'STORE_ERROR' }
      expect(await valueOrError(store.acquire(makeAcquireRequest(key, 'b')))).toMatchObject(storeError)
      expect(await valueOrError(store.acquire(makeAcquireRequest(uniqueName(), 'b')))).toMatchObject(storeError)
      expect(await valueOrError(leases.acquire(uniqueName(), { waitMs: 500 }))).toMatchObject(storeError)

      await waitUntil('the loss of the lease', () => lease.signal.aborted)
      expect(lease.signal.reason).toMatchObject({ reason: 'deadline' })
    } finally {
      thaw(0, 1, 2)
    }

    const nextLease = await waitUntil('a grant', () => leases.acquire(key).catch(() => undefined))
    expect(nextLease.token).toBeGreaterThan(lease.token)
    await leases.close({ drainMs: 0 }).catch(() => {})
  })

  it.each([1, 2])(
    'when %i of five masters restart empty, the lease stays held, and renewals restore it with no smaller token',
    async (count) => {
      const restartedIndexes = [2, 4].slice(0, count)
      const key = uniqueName()
      const { store, nodes } = await fixture.connect()
      const leases = createLeases({ ...LONG_TIMEOUTS, store, renewEveryMs: 500 })
      const lease = await leases.acquire(key)
      await waitUntilGrantedEverywhere(nodes, key, lease.grant.claim)

      await restartEmpty(...restartedIndexes)
      const rival = await fixture.connect()
      expect(await rival.store.acquire(makeAcquireRequest(key, 'thief'))).toMatchObject({ is: 'held' })

      await waitUntil('the lease to be restored on every node', async () => {
        const claims = await claimsOnMasters(key).catch(() => [])
        return claims.filter((claim) => claim === lease.grant.claim).length === 5
      })
      for (const index of [0, 1, 3])
        expect(await directNodes[index]?.inspect(key)).toMatchObject({ token: lease.token })
      for (const index of restartedIndexes)
        expect((await directNodes[index]?.inspect(key))?.token).toBeGreaterThanOrEqual(lease.token)
      expect(lease.held).toBe(true)
      await lease.release()
      await leases.close()

      // A restart is also safe under contention. The node returns only after the leases with its vote have ended,
      // because a lease with a bare majority could not afford the loss.
      const contendedKey = uniqueName()
      const history = await competeDuring(contendedKey, async (waitForGrants) => {
        await fixture.masters.at(0).kill()
        await waitForGrants('without one node')
        await fixture.masters.at(0).start()
      })
      await expectSafeHistory(contendedKey, history, registers)
    },
  )

  it('when a majority loses its data, tokens rise, and the old holder is fenced off and cannot renew', async () => {
    const key = uniqueName()
    const { store, nodes } = await fixture.connect()
    const oldLeases = createLeases({ ...LONG_TIMEOUTS, store })
    const oldLease = await oldLeases.acquire(key)
    await waitUntilGrantedEverywhere(nodes, key, oldLease.grant.claim)
    await registers.write(oldLease.grant)

    // A client that connects after the restarts does not wait without `waitAfterLossMs`, so there are two holders.
    await restartEmpty(0, 1, 2)
    const newHolder = await fixture.connect()
    const newLeases = createLeases({ ...LONG_TIMEOUTS, store: newHolder.store })
    const newLease = await newLeases.acquire(key)
    expect(oldLease.held).toBe(true)
    expect(newLease.token).toBeGreaterThan(oldLease.token)

    await registers.write(newLease.grant)
    await expect(registers.write(oldLease.grant)).rejects.toBeInstanceOf(StaleTokenError)
    const writes = await registers.readWrites(key)
    const fencedTokens = writes.filter(({ register }) => register === 'fenced').map(({ token }) => token)
    expect(fencedTokens).toEqual([oldLease.token, newLease.token])
    // The negative control: without a fence, the stale write is accepted.
    expect(writes.filter(({ register }) => register === 'plain').at(-1)?.token).toBe(oldLease.token)

    // The old lease is not healed, but withdrawn from the two nodes that still have it.
    await expect(oldLease.renew()).rejects.toBeInstanceOf(LeaseLostError)
    await waitUntil(
      'the old lease to be withdrawn',
      async () => !(await claimsOnMasters(key)).includes(oldLease.grant.claim),
    )

    await newLease.release()
    await Promise.all([oldLeases.close(), newLeases.close()])
  })

  it('with waitAfterLossMs, restarted nodes have no vote for a key that they have lost', async () => {
    const key = uniqueName()
    const { store, nodes } = await fixture.connect()
    await acquireOrThrow(store, key, 'first')
    await waitUntilGrantedEverywhere(nodes, key, 'first')

    await restartEmpty(0, 1, 2)
    const contender = await fixture.connect({ waitAfterLossMs: HOUR_MS })
    const answer = await valueOrError(contender.store.acquire(makeAcquireRequest(key, 'early')))

    expect(answer).toMatchObject({ code: 'STORE_ERROR', outcome: 'none' })
  })

  it('with waitAfterLossMs, a majority that loses its data admits the next holder only after the TTL', async () => {
    const key = uniqueName()
    const ttlMs = 1_000
    const oldHolder = await fixture.connect()
    const newHolder = await fixture.connect({ waitAfterLossMs: ttlMs })
    const oldLeases = createLeases({ store: oldHolder.store, closeStore: false, ttlMs, renew: false })
    const newLeases = createLeases({ ...LONG_TIMEOUTS, store: newHolder.store })
    const oldLease = await oldLeases.acquire(key, { waitMs: 30_000 })

    await restartEmpty(0, 1, 2)
    const newLease = await newLeases.acquire(key, { waitMs: 30_000 })

    expect(oldLease.held).toBe(false)
    expect(newLease.token).toBeGreaterThan(oldLease.token)
    await newLease.release()
    await Promise.all([oldLeases.close(), newLeases.close()])
  })

  it('a restarted node never reports more uptime than it has, although Redis counts whole seconds', async () => {
    const beforeRestartMs = performance.now()
    await restartEmpty(0)

    // `waitUntil` keeps polling while the uptime is 0.
    const uptimeMs = await waitUntil('an uptime', () => directNodes[0]?.keptForMs?.().catch(() => 0))

    expect(uptimeMs).toBeLessThanOrEqual(performance.now() - beforeRestartMs)
  })

  it('in a partition, the majority side works, and the minority side gets StoreError until it heals', async () => {
    const minoritySide = await fixture.connect({ nodeTimeoutMs: 1_500 })
    const majoritySide = await fixture.connect()
    // While these proxies hang, the minority side reaches only nodes 3 and 4, and the majority side nodes 0 to 2.
    const crossingProxies = [...minoritySide.proxies.slice(0, 3), ...majoritySide.proxies.slice(3)]
    const key = uniqueName()
    await waitUntil('a first grant', () => acquireOrThrow(minoritySide.store, uniqueName(), 'a').catch(() => undefined))
    await acquireOrThrow(majoritySide.store, uniqueName(), 'a')

    for (const proxy of crossingProxies) proxy.hang()
    const minorityAnswer = await valueOrError(minoritySide.store.acquire(makeAcquireRequest(key, 'few')))
    expect(minorityAnswer).toMatchObject({ code: 'STORE_ERROR' })
    const token = await acquireOrThrow(majoritySide.store, key, 'many')
    expect(await majoritySide.store.renew([{ key, claim: 'many', ttlMs: HOUR_MS }])).toMatchObject([{ is: 'renewed' }])

    // After the partition, the minority side sees the lease, and gets the key once it is released.
    for (const proxy of crossingProxies) proxy.heal()
    await waitUntil('a refusal because the key is held', async () => {
      const answer = await valueOrError(minoritySide.store.acquire(makeAcquireRequest(key, uniqueName('claim'))))
      return (answer as { because?: string }).because === 'held'
    })
    expect(await majoritySide.store.release(makeGrant(key, 'many', token))).toEqual({ is: 'released' })

    const leases = createLeases({ ...LONG_TIMEOUTS, store: minoritySide.store })
    const nextLease = await leases.acquire(key, { waitMs: 30_000 })
    expect(nextLease.token).toBeGreaterThan(token)
    await leases.close({ drainMs: 0 }).catch(() => {})
  })

  it('competing clients stay exclusive while partitions come and go', async () => {
    const key = uniqueName()
    const history: LeaseHistory = { periods: [], grants: [], lateTokens: [] }
    const shutdown = new AbortController()
    const clients = await Promise.all([0, 1, 2].map(() => fixture.connect({ nodeTimeoutMs: 200 })))
    const workers = clients.map(({ store }, i) =>
      runLeaseWorker(key, `p${i}`, store, registers, history, shutdown.signal, { ttlMs: 1_500, holdMs: 30 }),
    )

    // In each round, every client loses two nodes, and in every fourth round its connection to a third is reset too.
    // Each client's faults move across the nodes at a different pace, so that the clients have different majorities.
    for (let round = 0; round < 12; round++) {
      for (const [clientIndex, { proxies }] of clients.entries()) {
        for (const proxy of proxies) proxy.heal()
        const [first, second, third] = [0, 1, 2].map((offset) => proxies[(round * (clientIndex + 1) + offset) % 5])
        first?.hang()
        second?.swallowReplies()
        if (round % 4 === 3) third?.cut()
      }
      await realSleep(250)
    }

    for (const { proxies } of clients) for (const proxy of proxies) proxy.heal()
    const grantsBefore = history.grants.length
    await waitUntil('grants afterwards', () => history.grants.length > grantsBefore + 3)
    shutdown.abort()
    await Promise.all(workers)

    await expectSafeHistory(key, history, registers)
  })

  it('a refused claim whose requests reach a node late is withdrawn there as well', async () => {
    const key = uniqueName()
    const holder = await fixture.connect()
    const token = await acquireOrThrow(holder.store, key, 'holder')
    await waitUntil('the grant on every node', async () =>
      (await claimsOnMasters(key)).every((claim) => claim === 'holder'),
    )
    const contender = await fixture.connect()
    await acquireOrThrow(contender.store, uniqueName(), 'warm-up')

    // The proxy holds back the acquire for node 4 until the key is free there. The withdrawal arrives after it.
    contender.proxies[4]?.hang('toServer')
    expect(await contender.store.acquire(makeAcquireRequest(key, 'late'))).toMatchObject({ is: 'held' })
    await holder.store.release(makeGrant(key, 'holder', token))
    await waitUntilFreeEverywhere(key)
    contender.proxies[4]?.heal()

    await waitUntil('the claim to end on node 4', async () => {
      const answer = await holder.nodes[4]?.acquire(makeAcquireRequest(key, 'late'))
      return answer?.is === 'held' && answer.because === 'ended'
    })
    expect(await claimsOnMasters(key)).not.toContain('late')
  })

  it("a slow majority's delay counts against the TTL, so an acquire with a shorter TTL fails", async () => {
    const key = uniqueName()
    const { store, proxies } = await fixture.connect({ nodeTimeoutMs: 20_000 })
    await acquireOrThrow(store, uniqueName(), 'warm-up')
    const replyDelayMs = 900
    for (const proxy of proxies.slice(0, 3)) proxy.slow(replyDelayMs, 'toClient')

    const answer = await valueOrError(store.acquire(makeAcquireRequest(key, 'slow', { ttlMs: 700 })))
    expect(answer).toMatchObject({ code: 'STORE_ERROR', outcome: 'unknown' }) // the nodes did grant it for a while

    // The TTL is counted from before the first request was sent.
    const leases = createLeases({ ...LONG_TIMEOUTS, store, ttlMs: 60_000, callTimeoutMs: 15_000 })
    const lease = await leases.acquire(key, { waitMs: 30_000 })
    expect(lease.remainingMs).toBeLessThan(60_000 - replyDelayMs)

    for (const proxy of proxies) proxy.heal()
    await lease.release()
    await leases.close()
    await waitUntilFreeEverywhere(key)
  })

  it('a lease is renewed with one read-only master, and stays held while three make acquires fail', async () => {
    const key = uniqueName()
    const { store } = await fixture.connect()
    const leases = createLeases({ ...LONG_TIMEOUTS, store })
    const lease = await leases.acquire(key)
    // The masters have no replicas, so `min-replicas-to-write 1` makes them reject every write.
    const setReadOnly = (index: number, isReadOnly: boolean) =>
      redisCli(fixture.masters.at(index).port, 'config', 'set', 'min-replicas-to-write', isReadOnly ? '1' : '0')

    try {
      await setReadOnly(0, true)
      expect(await lease.renew()).toBeUndefined()

      await setReadOnly(1, true)
      await setReadOnly(2, true)
      const answer = await valueOrError(store.acquire(makeAcquireRequest(uniqueName(), 'b')))
      expect(answer).toMatchObject({ code: 'STORE_ERROR', outcome: 'none' })
      expect(String(answer)).toContain('NOREPLICAS')
      expect(lease.held).toBe(true)
    } finally {
      await Promise.all([0, 1, 2].map((index) => setReadOnly(index, false)))
    }

    await lease.renew()
    await lease.release()
    await leases.close()
  })

  it('renewals, releases and acquires keep working after SCRIPT FLUSH on one master or on all', async () => {
    const key = uniqueName()
    const { store } = await fixture.connect()
    const flushScripts = (...indexes: number[]) =>
      Promise.all(indexes.map((index) => redisCli(fixture.masters.at(index).port, 'script', 'flush')))
    const token = await acquireOrThrow(store, key, 'a')

    await flushScripts(0)
    expect(await store.renew([{ key, claim: 'a', ttlMs: HOUR_MS }])).toMatchObject([{ is: 'renewed' }])

    await flushScripts(0, 1, 2, 3, 4)
    expect(await store.renew([{ key, claim: 'a', ttlMs: HOUR_MS }])).toMatchObject([{ is: 'renewed' }])

    await flushScripts(0, 1, 2, 3, 4)
    expect(await store.release(makeGrant(key, 'a', token))).toEqual({ is: 'released' })
    expect(await acquireOrThrow(store, key, 'b')).toBeGreaterThan(token)
  })
})
