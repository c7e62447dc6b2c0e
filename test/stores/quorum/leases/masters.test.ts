// Five real Redis masters, of which some hang, restart empty or are cut off while processes compete for a key. Their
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

const failure = <T>(asked: Promise<T>) =>
  asked.then(
    (answer) => answer as unknown,
    (error: unknown) => error,
  )

describe('five masters', () => {
  const quorums = QuorumFixture.forSuite(5)
  let registers: Registers
  let straight: LeaseStore[]
  beforeAll(async () => {
    registers = await Registers.start()
    straight = await quorums.connectDirectly()
  })
  afterAll(() => registers.stop())

  const kept = (key: string) => readClaims(straight, key)
  const freeze = (...indexes: number[]) => Promise.all(indexes.map((index) => quorums.masters.at(index).freeze()))
  const thaw = (...indexes: number[]) => indexes.map((index) => quorums.masters.at(index).thaw())
  const restartEmpty = async (...indexes: number[]) => {
    const restart = async (index: number) => {
      await quorums.masters.at(index).kill()
      await quorums.masters.at(index).start()
    }
    await Promise.all(indexes.map(restart))
  }

  /**
   * A grant is answered as soon as a majority has it. If a master were killed with the acquire in flight, the client
   * would send it again after the restart. So this reads through the holder's connections, behind all its requests.
   */
  const grantedEverywhere = (nodes: readonly LeaseStore[], key: string, claim: string) =>
    waitUntil('the grant everywhere', async () => (await readClaims(nodes, key)).every((one) => one === claim))

  /** Three processes contend for a key while something happens. */
  async function contend(key: string, happens: (progress: (what: string) => Promise<void>) => Promise<void>) {
    const work: LeaseHistory = { periods: [], grants: [], lateTokens: [] }
    const ending = new AbortController()
    const processes = await Promise.all(['p1', 'p2', 'p3'].map(() => quorums.connect({ nodeTimeoutMs: 500 })))
    const working = processes.map(({ store }, i) =>
      runLeaseWorker(key, `p${i + 1}`, store, registers, work, ending.signal, { ttlMs: 3_000, holdMs: 20 }),
    )
    const progress = async (what: string) => {
      const before = work.grants.length
      await waitUntil(`grants ${what}`, () => work.grants.length > before + 3)
    }
    await progress('before')
    await happens(progress)
    await progress('afterwards')
    ending.abort()
    await Promise.all(working)
    return work
  }

  it.each([1, 2])('%i hung: clients continue, and no lease is left there afterwards', async (count) => {
    const hung = [1, 3].slice(0, count)
    const key = uniqueName()
    const { store, nodes } = await quorums.connect({ nodeTimeoutMs: 20_000 })
    await acquireOrThrow(store, key, 'warm-up')
    // The slowest node is needed for the next majority, and may not have received the acquire and release yet.
    await grantedEverywhere(nodes, key, 'warm-up')
    await store.release(makeGrant(key, 'warm-up'))
    await waitUntil('the release on every node', async () => (await kept(key)).every((claim) => claim === undefined))
    await freeze(...hung)
    try {
      const token = await acquireOrThrow(store, key, 'a')
      expect(await store.acquire(makeAcquireRequest(key, 'b'))).toMatchObject({ is: 'held', holder: 'holder of a' })
      expect(await store.renew([{ key, claim: 'a', ttlMs: HOUR_MS }])).toMatchObject([{ is: 'renewed' }])
      expect(await store.inspect(key)).toMatchObject({ claim: 'a', token })
      expect(await store.release(makeGrant(key, 'a', token))).toEqual({ is: 'released' })
      const contended = uniqueName()
      await expectSafeHistory(contended, await contend(contended, () => realSleep(1_000)), registers)
    } finally {
      thaw(...hung)
    }
    await waitUntil('no claim on any node', async () => (await kept(key)).every((claim) => claim === undefined))
  })

  it('3 hung: an acquire gets StoreError, and the holder loses the lease at its deadline', async () => {
    const key = uniqueName()
    const { store } = await quorums.connect({ nodeTimeoutMs: 300 })
    const leases = createLeases({ store, closeStore: false, ttlMs: 2_000 })
    const lease = await leases.acquire(key, { waitMs: 30_000 })
    await freeze(0, 1, 2)
    try {
      expect(await failure(store.acquire(makeAcquireRequest(key, 'b')))).toMatchObject({ code: 'STORE_ERROR' })
      expect(await failure(store.acquire(makeAcquireRequest(uniqueName(), 'b')))).toMatchObject({ code: 'STORE_ERROR' })
      expect(await failure(leases.acquire(uniqueName(), { waitMs: 500 }))).toMatchObject({ code: 'STORE_ERROR' })
      await waitUntil('the loss', () => lease.signal.aborted)
      expect(lease.signal.reason).toMatchObject({ reason: 'deadline' })
    } finally {
      thaw(0, 1, 2)
    }
    expect((await waitUntil('a grant', () => leases.acquire(key).catch(() => undefined))).token).toBeGreaterThan(
      lease.token,
    )
    await leases.close({ drainMs: 0 }).catch(() => {})
  })

  it.each([1, 2])(
    '%i killed and back without data: held all the time, and healed with its token at the next renewal',
    async (count) => {
      const lost = [2, 4].slice(0, count)
      const key = uniqueName()
      const { store, nodes } = await quorums.connect()
      const leases = createLeases({ ...LONG_TIMEOUTS, store, renewEveryMs: 500 })
      const lease = await leases.acquire(key)
      await grantedEverywhere(nodes, key, lease.grant.claim)
      await restartEmpty(...lost)
      const other = await quorums.connect()
      expect(await other.store.acquire(makeAcquireRequest(key, 'thief'))).toMatchObject({ is: 'held' })
      await waitUntil(
        'the healing',
        async () => (await kept(key).catch(() => [])).filter((claim) => claim === lease.grant.claim).length === 5,
      )
      for (const index of [0, 1, 3]) expect(await straight[index]?.inspect(key)).toMatchObject({ token: lease.token })
      for (const index of lost) expect((await straight[index]?.inspect(key))?.token).toBeGreaterThanOrEqual(lease.token)
      expect(lease.held).toBe(true)
      await lease.release()
      await leases.close()
      const contended = uniqueName()
      // The node returns only after the leases with its vote have ended. A bare majority could not afford the loss.
      const work = await contend(contended, async (progress) => {
        await quorums.masters.at(0).kill()
        await progress('without one node')
        await quorums.masters.at(0).start()
      })
      await expectSafeHistory(contended, work, registers)
    },
  )

  it('when a majority loses its data, the holder learns of the loss, tokens still rise, and the fence holds', async () => {
    const key = uniqueName()
    const { store, nodes } = await quorums.connect()
    const leases = createLeases({ ...LONG_TIMEOUTS, store })
    const first = await leases.acquire(key)
    await grantedEverywhere(nodes, key, first.grant.claim)
    await registers.write(first.grant)
    await restartEmpty(0, 1, 2)
    const other = await quorums.connect()
    const second = createLeases({ ...LONG_TIMEOUTS, store: other.store })
    const next = await second.acquire(key) // two holders at once, unless waitAfterLossMs is given
    expect(first.held).toBe(true)
    expect(next.token).toBeGreaterThan(first.token)
    await registers.write(next.grant)
    await expect(registers.write(first.grant)).rejects.toBeInstanceOf(StaleTokenError)
    const written = await registers.readWrites(key)
    expect(written.filter(({ register }) => register === 'fenced').map(({ token }) => token)).toEqual([
      first.token,
      next.token,
    ])
    expect(written.filter(({ register }) => register === 'plain').at(-1)?.token).toBe(first.token) // the negative control
    await expect(first.renew()).rejects.toBeInstanceOf(LeaseLostError)
    await waitUntil('the end of its record', async () => !(await kept(key)).includes(first.grant.claim)) // it is not healed
    await next.release()
    await Promise.all([leases.close(), second.close()])
  })

  it('with waitAfterLossMs, restarted nodes have no vote for a key that they have lost', async () => {
    const key = uniqueName()
    const { store, nodes } = await quorums.connect()
    await acquireOrThrow(store, key, 'first')
    await grantedEverywhere(nodes, key, 'first')
    await restartEmpty(0, 1, 2)
    const other = await quorums.connect({ waitAfterLossMs: HOUR_MS })
    expect(await failure(other.store.acquire(makeAcquireRequest(key, 'early')))).toMatchObject({
      code: 'STORE_ERROR',
      outcome: 'none',
    })
  })

  it('with waitAfterLossMs, a majority that loses its data admits the next holder only after the TTL', async () => {
    const key = uniqueName()
    const ttlMs = 1_000
    const [one, other] = [await quorums.connect(), await quorums.connect({ waitAfterLossMs: ttlMs })]
    const leases = createLeases({ store: one.store, closeStore: false, ttlMs, renew: false })
    const second = createLeases({ ...LONG_TIMEOUTS, store: other.store })
    const first = await leases.acquire(key, { waitMs: 30_000 })
    await restartEmpty(0, 1, 2)
    const next = await second.acquire(key, { waitMs: 30_000 })
    expect(first.held).toBe(false)
    expect(next.token).toBeGreaterThan(first.token)
    await next.release()
    await Promise.all([leases.close(), second.close()])
  })

  it('a restarted node never claims more uptime than it has, although Redis counts whole seconds', async () => {
    const sinceMs = performance.now()
    await restartEmpty(0)
    const keptForMs = await waitUntil('an uptime', () => straight[0]?.keptForMs?.().catch(() => 0))
    expect(keptForMs).toBeLessThanOrEqual(performance.now() - sinceMs)
  })

  it('a partition: the side with three goes on, the side with two gets StoreError, and both after it heals', async () => {
    const [few, many] = [await quorums.connect({ nodeTimeoutMs: 1_500 }), await quorums.connect()]
    const cut = (on: boolean) => {
      for (const [index, proxy] of few.proxies.entries()) if (index < 3) on ? proxy.hang() : proxy.heal()
      for (const [index, proxy] of many.proxies.entries()) if (index >= 3) on ? proxy.hang() : proxy.heal()
    }
    const key = uniqueName()
    await waitUntil('a first grant', () => acquireOrThrow(few.store, uniqueName(), 'a').catch(() => undefined))
    await acquireOrThrow(many.store, uniqueName(), 'a')
    cut(true)
    expect(await failure(few.store.acquire(makeAcquireRequest(key, 'few')))).toMatchObject({ code: 'STORE_ERROR' })
    const token = await acquireOrThrow(many.store, key, 'many')
    expect(await many.store.renew([{ key, claim: 'many', ttlMs: HOUR_MS }])).toMatchObject([{ is: 'renewed' }])
    cut(false)
    const again = () => failure(few.store.acquire(makeAcquireRequest(key, uniqueName('claim'))))
    await waitUntil('"held"', async () => ((await again()) as { because?: string }).because === 'held')
    expect(await many.store.release(makeGrant(key, 'many', token))).toEqual({ is: 'released' })
    const leases = createLeases({ ...LONG_TIMEOUTS, store: few.store })
    const next = await leases.acquire(key, { waitMs: 30_000 })
    expect(next.token).toBeGreaterThan(token)
    await leases.close({ drainMs: 0 }).catch(() => {})
  })

  it('competing clients stay exclusive while partitions come and go', async () => {
    const key = uniqueName()
    const work: LeaseHistory = { periods: [], grants: [], lateTokens: [] }
    const ending = new AbortController()
    const processes = await Promise.all([0, 1, 2].map(() => quorums.connect({ nodeTimeoutMs: 200 })))
    const working = processes.map(({ store }, i) =>
      runLeaseWorker(key, `p${i}`, store, registers, work, ending.signal, { ttlMs: 1_500, holdMs: 30 }),
    )
    for (let round = 0; round < 12; round++) {
      for (const [i, { proxies }] of processes.entries()) {
        for (const proxy of proxies) proxy.heal()
        const [first, second, third] = [0, 1, 2].map((n) => proxies[(round * (i + 1) + n) % 5])
        first?.hang()
        second?.swallowReplies()
        if (round % 4 === 3) third?.cut()
      }
      await realSleep(250)
    }
    for (const { proxies } of processes) for (const proxy of proxies) proxy.heal()
    const before = work.grants.length
    await waitUntil('grants afterwards', () => work.grants.length > before + 3)
    ending.abort()
    await Promise.all(working)
    await expectSafeHistory(key, work, registers)
  })

  it('a refused claim whose requests reach a node late is withdrawn there as well', async () => {
    const key = uniqueName()
    const holder = await quorums.connect()
    const token = await acquireOrThrow(holder.store, key, 'holder')
    await waitUntil('the grant everywhere', async () => (await kept(key)).every((claim) => claim === 'holder'))
    const late = await quorums.connect()
    await acquireOrThrow(late.store, uniqueName(), 'warm-up')
    late.proxies[4]?.hang('toServer')
    expect(await late.store.acquire(makeAcquireRequest(key, 'late'))).toMatchObject({ is: 'held' })
    await holder.store.release(makeGrant(key, 'holder', token))
    await waitUntil('the release', async () => (await kept(key)).every((claim) => claim === undefined))
    late.proxies[4]?.heal() // the acquire arrives at a node that is free by now, and its withdrawal after it
    await waitUntil('the withdrawal', async () => {
      const answer = await straight[4]?.acquire(makeAcquireRequest(key, 'late'))
      return answer?.is === 'held' && answer.because === 'ended'
    })
    expect(await kept(key)).not.toContain('late')
  })

  it('an acquire whose majority answers after the ttl is over fails, and nothing of it is left', async () => {
    const key = uniqueName()
    const { store, proxies } = await quorums.connect({ nodeTimeoutMs: 20_000 })
    await acquireOrThrow(store, uniqueName(), 'warm-up')
    for (const proxy of proxies.slice(0, 3)) proxy.slow(900, 'toClient')
    const answer = await failure(store.acquire(makeAcquireRequest(key, 'slow', { ttlMs: 700 })))
    expect(answer).toMatchObject({ code: 'STORE_ERROR', outcome: 'unknown' }) // it was granted, for a while
    const leases = createLeases({ ...LONG_TIMEOUTS, store, ttlMs: 60_000, callTimeoutMs: 15_000 })
    const lease = await leases.acquire(key, { waitMs: 30_000 })
    expect(lease.remainingMs).toBeLessThan(60_000 - 900) // counted from before the first request was sent
    for (const proxy of proxies) proxy.heal()
    await lease.release()
    await leases.close()
    await waitUntil('nothing kept', async () => (await kept(key)).every((claim) => claim === undefined))
  })

  it('a node that is read-only is no vote, three are a StoreError, and the lease is kept meanwhile', async () => {
    const key = uniqueName()
    const { store } = await quorums.connect()
    const leases = createLeases({ ...LONG_TIMEOUTS, store })
    const lease = await leases.acquire(key)
    const readOnly = (index: number, on: boolean) =>
      redisCli(quorums.masters.at(index).port, 'config', 'set', 'min-replicas-to-write', on ? '1' : '0')
    try {
      await readOnly(0, true)
      expect(await lease.renew()).toBeUndefined()
      await readOnly(1, true)
      await readOnly(2, true)
      const answer = await failure(store.acquire(makeAcquireRequest(uniqueName(), 'b')))
      expect(answer).toMatchObject({ code: 'STORE_ERROR', outcome: 'none' })
      expect(String(answer)).toContain('NOREPLICAS')
      expect(lease.held).toBe(true)
    } finally {
      await Promise.all([0, 1, 2].map((index) => readOnly(index, false)))
    }
    await lease.renew()
    await lease.release()
    await leases.close()
  })

  it('SCRIPT FLUSH on one node and on all is not noticed', async () => {
    const key = uniqueName()
    const { store } = await quorums.connect()
    const flush = (...indexes: number[]) =>
      Promise.all(indexes.map((index) => redisCli(quorums.masters.at(index).port, 'script', 'flush')))
    const token = await acquireOrThrow(store, key, 'a')
    await flush(0)
    expect(await store.renew([{ key, claim: 'a', ttlMs: HOUR_MS }])).toMatchObject([{ is: 'renewed' }])
    await flush(0, 1, 2, 3, 4)
    expect(await store.renew([{ key, claim: 'a', ttlMs: HOUR_MS }])).toMatchObject([{ is: 'renewed' }])
    await flush(0, 1, 2, 3, 4)
    expect(await store.release(makeGrant(key, 'a', token))).toEqual({ is: 'released' })
    expect(await acquireOrThrow(store, key, 'b')).toBeGreaterThan(token)
  })
})
