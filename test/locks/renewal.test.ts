// Automatic and manual renewals. They are batched, have a timeout each, and are retried until the lease's deadline,
// which is by default a tenth of the TTL before its expiry. A lease has at most one renewal in flight.
import { describe, expect, it } from 'vitest'
import { type Lease, type LeaseStore, StoreError } from '../../src/index.js'
import { createClientFixture, track, watchSignal } from './fixture.js'

/** The time at which the virtual clock starts. */
const START_MS = 1_000

describe('the renewal interval', () => {
  it('a lease is renewed repeatedly, each time shortly before half of its TTL has passed', async () => {
    const { clock, net, client, eventsOfType } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 10_000 })

    await clock.advance(600_000)

    expect(lease.held).toBe(true)
    const sendTimesMs = net.callsOf('renew').map(({ sentMs }) => sentMs)
    const intervalsMs = sendTimesMs.map((ms, i) => ms - (sendTimesMs[i - 1] ?? START_MS))
    // Jitter shortens the 5 s interval by up to a tenth, and the alignment to batching ticks by up to 250 ms.
    expect(Math.min(...intervalsMs)).toBeGreaterThanOrEqual(5_000 * 0.9 - 250)
    expect(Math.max(...intervalsMs)).toBeLessThanOrEqual(5_000)
    expect(eventsOfType('renewed').length).toBe(sendTimesMs.length)
    expect(eventsOfType('renewed')[0]).toEqual({ type: 'renewed', key: 'k', token: 1, remainingMs: 9_000 })
  })

  it('renewals keep the token and request the full TTL, without adding it to the remaining time', async () => {
    const { clock, memory, net, client } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 10_000 })

    await clock.advance(60_000)

    const record = await memory.inspect('k')
    expect(record).toMatchObject({ state: 'held', token: lease.token, changes: 1 })
    expect(record?.remainingMs).toBeLessThanOrEqual(10_000)
    const requestedTtlsMs = net.callsOf('renew').flatMap(({ request }) => request.map(({ ttlMs }) => ttlMs))
    expect(new Set(requestedTtlsMs)).toEqual(new Set([10_000]))
  })

  it('a lease with renew: false is renewed only when its holder calls renew()', async () => {
    const { clock, net, client } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 1_000, renew: false })
    await clock.advance(800)
    expect(net.callsOf('renew')).toEqual([])

    await lease.renew()
    await clock.advance(800)
    expect(lease.held).toBe(true)
    expect(net.callsOf('renew')).toHaveLength(1)

    await clock.advance(100) // the deadline, 900 ms after the renewal
    expect(lease.held).toBe(false)
  })

  it('renewals stop when the lease is released, and no timer is left', async () => {
    const { clock, net, client } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 1_000 })
    await clock.advance(10_000)

    await lease.release()
    const callsAtRelease = net.calls.length
    await clock.advance(60_000)

    expect(net.calls).toHaveLength(callsAtRelease)
    expect(clock.pending).toBe(0)
  })

  it('the next renewal counts from when the previous one was sent, not from its slow response', async () => {
    const { clock, net, client } = createClientFixture({ enforcesTimeouts: false })
    const lease = await client().acquire('k', { ttlMs: 10_000, callTimeoutMs: 1_500 })
    net.always('renew', { delayAfterMs: 1_200 })

    await clock.advance(30_000)

    const sendTimesMs = net.callsOf('renew').map(({ sentMs }) => sentMs)
    expect(sendTimesMs.length).toBeGreaterThanOrEqual(5)
    for (let i = 1; i < sendTimesMs.length; i++)
      expect((sendTimesMs[i] ?? 0) - (sendTimesMs[i - 1] ?? 0)).toBeLessThanOrEqual(5_000)
    expect(lease.held).toBe(true)
  })
})

// Renewals are aligned to ticks, here of 250 ms, so that they can share calls.
describe('10,000 leases of one client', () => {
  const holdManyLeases = async () => {
    const fixture = createClientFixture({ enforcesTimeouts: false })
    const leases = fixture.client()
    const heldLeases = await Promise.all(
      Array.from({ length: 10_000 }, (_, i) => leases.acquire(`k${i}`, { ttlMs: 10_000, maxHoldMs: 3_600_000 })),
    )
    return { ...fixture, heldLeases }
  }

  it('leases that are due in the same tick are renewed in batches of up to 500', async () => {
    const { clock, net, heldLeases } = await holdManyLeases()

    await clock.advance(20_000)

    const calls = net.callsOf('renew')
    const batchSizesByTick = new Map<number, number[]>()
    for (const call of calls)
      batchSizesByTick.set(call.sentMs, [...(batchSizesByTick.get(call.sentMs) ?? []), call.request.length])
    for (const batchSizes of batchSizesByTick.values()) {
      const renewalsInTick = batchSizes.reduce((sum, size) => sum + size, 0)
      expect(batchSizes).toHaveLength(Math.ceil(renewalsInTick / 500))
    }

    const renewalCount = calls.reduce((sum, { request }) => sum + request.length, 0)
    expect(renewalCount).toBeGreaterThan(30_000)
    expect(calls.length).toBeLessThan(renewalCount / 250) // on average, a batch is more than half full
    expect(heldLeases.every((lease) => lease.held)).toBe(true)
  })

  it('after a stall has made renewals due together, the next ones are spread over half an interval', async () => {
    const { clock, net, heldLeases } = await holdManyLeases()
    await clock.advance(20_000)

    clock.block(4_000) // all but the last tenth of the renewals become due meanwhile
    await clock.advance(10)
    const callsAfterStall = net.callsOf('renew').length
    await clock.advance(5_000)

    const renewalsByTick = new Map<number, number>()
    for (const call of net.callsOf('renew').slice(callsAfterStall)) {
      const tick = Math.floor(call.sentMs / 250)
      renewalsByTick.set(tick, (renewalsByTick.get(tick) ?? 0) + call.request.length)
    }
    // The 5 s interval has twenty ticks. The renewals use ten of them, and would use two without the spread.
    expect(Math.max(...renewalsByTick.values())).toBeLessThan(2_500)
    expect([...renewalsByTick.values()].filter((count) => count > 500).length).toBeGreaterThanOrEqual(8)
    expect(heldLeases.every((lease) => lease.held)).toBe(true)
  })

  it('renewals that failed in a batch are retried in batches', async () => {
    const { clock, net, heldLeases } = await holdManyLeases()
    await clock.advance(4_000)

    net.always('renew', { fail: new Error('down') })
    await clock.advance(2_000)
    const callsDuringOutage = net.callsOf('renew').length
    net.heal()
    await clock.advance(5_000)

    expect(heldLeases.every((lease) => lease.held)).toBe(true)
    expect(callsDuringOutage).toBeLessThan(2_000) // 20 batches with about ten attempts each, not a call per lease
  })
})

describe('a renewal that fails', () => {
  it.each([
    ['an error', { fail: new Error('reset') }],
    ['a lost request', { dropBefore: true }],
    ['a lost response', { dropAfter: true }],
    ['a StoreError', { dropBefore: 'error' }],
  ] as const)('a renewal that fails with %s is reported and retried, and the lease is kept', async (_, fault) => {
    for (const failureCount of [1, 2]) {
      const { clock, net, client, eventsOfType } = createClientFixture()
      const lease = await client().acquire('k', { ttlMs: 3_000 })
      const leaseSignal = watchSignal(lease, clock)

      net.next('renew', ...Array.from({ length: failureCount }, () => fault))
      await clock.advance(20_000)

      expect(lease.held).toBe(true)
      expect(leaseSignal.aborts).toBe(0)
      expect(eventsOfType('renewal-failed')).toHaveLength(failureCount)
      expect(eventsOfType('renewal-failed')[0]).toMatchObject({ key: 'k', token: 1, cause: { code: 'STORE_ERROR' } })
      const { remainingMs } = eventsOfType('renewal-failed')[0] ?? { remainingMs: 0 }
      expect(remainingMs).toBeGreaterThan(500) // the first failure is reported well before the deadline
    }
  })

  it('a failing renewal is retried until the deadline, and then the loss is reported once', async () => {
    const { clock, net, client, eventsOfType } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 8_000, callTimeoutMs: 500 })
    const leaseSignal = watchSignal(lease, clock)

    net.always('renew', { dropBefore: true })
    await clock.advance(60_000)

    // The deadline is the TTL minus a margin of 800 ms.
    expect(leaseSignal).toMatchObject({ aborts: 1, atMs: START_MS + 7_200, reason: { reason: 'deadline' } })

    // The retries continue until shortly before the deadline, and each waits for the previous one to time out.
    const sendTimesMs = net.callsOf('renew').map(({ sentMs }) => sentMs)
    expect(sendTimesMs.length).toBeGreaterThanOrEqual(4)
    expect(sendTimesMs.at(-1)).toBeGreaterThan(START_MS + 6_000)
    for (let i = 1; i < sendTimesMs.length; i++)
      expect((sendTimesMs[i] ?? 0) - (sendTimesMs[i - 1] ?? 0)).toBeGreaterThanOrEqual(500)
    expect(eventsOfType('lost')).toHaveLength(1)
  })

  it('after a lease was lost to hanging renewals, the next lease of the key is renewed normally', async () => {
    const { clock, net, client } = createClientFixture()
    const leases = client()
    await leases.acquire('k', { ttlMs: 3_000 })
    net.hang('renew')
    await clock.advance(10_000)
    net.heal()

    const nextLease = await clock.advanceUntil(leases.acquire('k', { ttlMs: 3_000 }))
    await clock.advance(15_000)

    expect(nextLease.held).toBe(true)
  })

  it('one failed renewal does not affect the others in its batch', async () => {
    const { clock, net, client, eventsOfType } = createClientFixture()
    let failuresLeft = 1
    const store: LeaseStore = {
      ...net,
      renew: async (leases, call) => {
        const outcomes = await net.renew(leases, call)
        return outcomes.map((outcome, i) =>
          leases[i]?.key === 'b' && failuresLeft-- > 0 ? { is: 'unknown', cause: new Error('locked row') } : outcome,
        )
      },
    }
    const leases = client({ store })
    const heldLeases = await Promise.all(['a', 'b', 'c'].map((key) => leases.acquire(key, { ttlMs: 3_000 })))

    // Jitter could put automatic renewals into different batches, but concurrent calls of renew() share one.
    const results = await Promise.allSettled(heldLeases.map((lease) => lease.renew()))
    expect(net.callsOf('renew')).toHaveLength(1)
    expect(results.map(({ status }) => status)).toEqual(['fulfilled', 'rejected', 'fulfilled'])

    await clock.advance(10_000)
    expect(heldLeases.map((lease) => lease.held)).toEqual([true, true, true])
    expect(eventsOfType('renewal-failed')).toMatchObject([{ key: 'b' }])
  })

  it("a renewal that is missing from the store's response is reported and retried", async () => {
    const { clock, net, client, eventsOfType } = createClientFixture()
    let emptyResponsesLeft = 2
    const store: LeaseStore = {
      ...net,
      renew: async (leases, call) => (emptyResponsesLeft-- > 0 ? [] : net.renew(leases, call)),
    }
    const lease = await client({ store }).acquire('k', { ttlMs: 3_000 })

    await clock.advance(10_000)

    expect(lease.held).toBe(true)
    expect(eventsOfType('renewal-failed')).toHaveLength(2)
  })
})

describe('overlapping and manual renewals', () => {
  it('a lease has at most one renewal in flight, even if a response takes longer than the interval', async () => {
    const { clock, net, client } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 3_000, renewEveryMs: 100, callTimeoutMs: 1_000 })
    net.always('renew', { delayAfterMs: 350 })

    let peakInFlight = 0
    for (let i = 0; i < 1_000; i++) {
      await clock.advance(10)
      peakInFlight = Math.max(peakInFlight, net.callsOf('renew').filter(({ state }) => state === 'waiting').length)
    }

    expect(lease.held).toBe(true)
    expect(peakInFlight).toBe(1)
  })

  it('renew() shares the outcome of a renewal in flight, and sends a new request once that has finished', async () => {
    const { clock, net, client } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 10_000 })
    net.next('renew', { delayAfterMs: 200 }, { delayAfterMs: 200, fail: new Error('down') })
    await clock.advanceUntil(() => net.callsOf('renew').length === 1) // the automatic renewal is in flight

    const firstCall = track(lease.renew())
    const secondCall = track(lease.renew())
    await clock.advance(199)
    expect(firstCall.state()).toBe('waiting')
    expect(secondCall.state()).toBe('waiting')

    await clock.advance(1)
    expect(firstCall.state()).toBe('resolved')
    expect(secondCall.state()).toBe('resolved')
    expect(net.callsOf('renew')).toHaveLength(1)

    const laterCall = track(lease.renew())
    await clock.settle()
    expect(laterCall.error()).toBeInstanceOf(StoreError)
    expect(net.callsOf('renew')).toHaveLength(2)
  })

  it('renew() postpones the automatic renewal', async () => {
    const { clock, net, client } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 10_000 })

    for (let i = 0; i < 10; i++) {
      await clock.advance(2_000)
      await lease.renew()
    }

    expect(net.callsOf('renew')).toHaveLength(10)
    expect(lease.remainingMs).toBe(9_000)
  })

  it("renew() wraps a driver's error in a StoreError, and rejects with LEASE_LOST after the release", async () => {
    const { net, client } = createClientFixture()
    const cause = new Error('locked row')
    const store: LeaseStore = { ...net, renew: async (leases) => leases.map(() => ({ is: 'unknown', cause })) }
    const lease = await client({ store }).acquire('k', { ttlMs: 10_000 })

    await expect(lease.renew()).rejects.toMatchObject({ code: 'STORE_ERROR', outcome: 'unknown', cause })

    await lease.release()
    await expect(lease.renew()).rejects.toMatchObject({ code: 'LEASE_LOST', reason: 'released' })
  })
})

describe('responses that arrive after the timeout', () => {
  /** Returns a lease that is 1 s into its 9 s. Its renewals time out after 500 ms, and get the given delays in turn. */
  const acquireWithSlowRenewals = async (responseDelaysMs: number[]) => {
    const fixture = createClientFixture({ enforcesTimeouts: false })
    const { clock, net, client } = fixture
    const lease = await client().acquire('k', { ttlMs: 10_000, marginMs: 1_000, renew: false, callTimeoutMs: 500 })
    await clock.advance(1_000)
    for (const delayAfterMs of responseDelaysMs) net.next('renew', { delayAfterMs })
    return { ...fixture, lease }
  }

  it('a late confirmation extends the lease, counted from when its request was sent', async () => {
    const { clock, lease } = await acquireWithSlowRenewals([2_000])

    const renewal = track(lease.renew())
    await clock.advance(1_999)
    expect(renewal.error()).toMatchObject({ code: 'STORE_ERROR', outcome: 'unknown' })
    expect(lease.remainingMs).toBe(9_000 - 2_999) // since the acquire

    await clock.advance(1)
    expect(lease.remainingMs).toBe(9_000 - 2_000) // since the renewal was sent
  })

  it('an older confirmation that arrives after a newer one does not shorten the lease', async () => {
    const { clock, lease } = await acquireWithSlowRenewals([3_000, 0])
    void lease.renew().catch(() => {})
    await clock.advance(2_000)

    await clock.advanceUntil(lease.renew())
    expect(lease.remainingMs).toBe(9_000)

    await clock.advance(1_000) // the confirmation of the first renewal arrives
    expect(lease.remainingMs).toBe(8_000)
  })

  it("a late response that the lease was revoked aborts the lease's signal", async () => {
    const { clock, memory, lease } = await acquireWithSlowRenewals([2_000])
    const leaseSignal = watchSignal(lease, clock)
    await memory.revoke('k')

    void lease.renew().catch(() => {})
    await clock.advance(2_000)

    expect(leaseSignal).toMatchObject({ aborts: 1, reason: { reason: 'revoked' } })
  })

  it('a renewal that reaches the store after the release is not reported as a loss', async () => {
    const { clock, lease, net, eventsOfType } = await acquireWithSlowRenewals([])
    net.next('renew', { delayBeforeMs: 2_000 })

    void lease.renew().catch(() => {})
    await clock.settle() // a renewal that has not been sent yet would be dropped by the release
    await lease.release()
    await clock.advance(5_000)

    expect(net.callsOf('renew')).toMatchObject([{ state: 'answered' }])
    expect(eventsOfType('lost')).toEqual([])
  })
})

describe('renewal and release', () => {
  it('a thousand releases during a renewal cause no lost lease and no orphaned lease', async () => {
    const { clock, net, client, readHolder, eventsOfType } = createClientFixture()
    net.always('renew', { delayAfterMs: 200 })
    const leases = client()

    for (let round = 0; round < 1_000; round++) {
      const lease: Lease = await leases.acquire('k', { ttlMs: 2_000 })
      const leaseSignal = watchSignal(lease, clock)
      // Stops when the lease's first renewal is sent, so that the release comes before its response.
      await clock.advanceUntil(() => net.callsOf('renew').length > round)
      expect(await lease.release()).toEqual({ is: 'released' })
      expect(leaseSignal.reason).toMatchObject({ reason: 'released' })
    }
    expect(await readHolder('k')).toBeUndefined()
    expect(eventsOfType('lost')).toEqual([])

    await clock.advance(10_000)
    expect(net.callsOf('renew')).toHaveLength(1_000)
    expect(clock.pending).toBe(0)
  })
})
