// A caller that gives up withdraws its claim: the store frees the key and refuses later requests with that claim. So a
// delayed request cannot leave an orphaned lease (guarantee G6 in docs/guarantees.md).
import { describe, expect, it } from 'vitest'
import type { LeaseStore } from '../../src/index.js'
import { type ClientFixture, createClientFixture, createGate, track } from './fixture.js'

const sentClaims = (fixture: ClientFixture, operation: 'acquire' | 'withdraw') =>
  fixture.net.callsOf(operation).map(({ request }) => request.claim)

/** Lets all delayed requests arrive, and returns the holder of the key. */
async function healAndReadHolder(fixture: ClientFixture): Promise<string | undefined> {
  fixture.net.heal()
  await fixture.clock.advance(2_000)
  return fixture.readHolder('k')
}

describe('an abandoned acquire', () => {
  it('a claim is withdrawn if its caller aborts while the request is in flight', async () => {
    const fixture = createClientFixture()
    const { clock, net, client } = fixture
    net.next('acquire', { hang: true })
    const controller = new AbortController()
    const acquiring = track(client().acquire('k', { signal: controller.signal, ttlMs: 60_000 }))
    await clock.settle()

    controller.abort(new Error('stop'))
    await clock.settle()

    expect(acquiring.state()).toBe('rejected')
    expect(sentClaims(fixture, 'withdraw')).toEqual(sentClaims(fixture, 'acquire'))
    expect(await healAndReadHolder(fixture)).toBeUndefined()
    expect(sentClaims(fixture, 'acquire')).toHaveLength(1)
  })

  it('a claim is withdrawn if its caller aborts in the same event loop turn as the grant arrives', async () => {
    const fixture = createClientFixture()
    const { clock, memory, net, client } = fixture
    await memory.acquire({ key: 'k', claim: 'elsewhere', holder: 'elsewhere', ttlMs: 300 })
    const controller = new AbortController()
    const grantedClaims: string[] = []
    const store: LeaseStore = {
      ...net,
      acquire: (request, call) => {
        const response = net.acquire(request, call)
        // Two microtasks after the response, the client has received it but has not made a lease yet.
        void response.then(({ is }) => {
          if (is !== 'granted') return
          grantedClaims.push(request.claim)
          queueMicrotask(() => controller.abort(new Error('stop')))
        })
        return response
      },
    }

    const acquiring = track(client({ store }).acquire('k', { signal: controller.signal }))
    await clock.advance(1_000)
    expect(acquiring.state()).toBe('rejected')
    expect(grantedClaims).toHaveLength(1)
    expect(sentClaims(fixture, 'withdraw')).toEqual(grantedClaims)

    await clock.advance(1_000)
    expect(await fixture.readHolder('k')).toBeUndefined()
  })

  it('a claim is withdrawn if the wait times out while a retry is in flight', async () => {
    const fixture = createClientFixture({ fair: false })
    const { clock, memory, net, client } = fixture
    const otherLease = { key: 'k', claim: 'elsewhere', holder: 'elsewhere', ttlMs: 300, token: 1 }
    await memory.acquire(otherLease)
    // The first request is refused. The retry would get the expired key, but hangs until after the wait.
    net.next('acquire', {}, { hang: true })
    net.dropWakeUps = true

    const waiter = track(client().acquire('k', { waitMs: 1_000, ttlMs: 60_000, retry: () => 500 }))
    await clock.advance(1_000)

    expect(waiter.error()).toMatchObject({ code: 'LEASE_HELD' }) // the last response that the caller received
    expect(net.callsOf('withdraw')).toHaveLength(1)
    expect(await healAndReadHolder(fixture)).toBeUndefined()
  })

  it('a grant that arrives after its deadline is withdrawn, and the next attempt has a new claim', async () => {
    const fixture = createClientFixture({ enforcesTimeouts: false })
    const { clock, net, client } = fixture

    // For comparison: this request times out before the deadline at 900 ms. Its repeat is answered in time, so the
    // claim is kept.
    net.next('acquire', { delayAfterMs: 900 })
    const repeatedAcquire = track(
      client().acquire('k', { ttlMs: 1_000, marginMs: 100, renewEveryMs: 100, callTimeoutMs: 799, renew: false }),
    )
    await clock.advance(2_000)
    const [originalClaim] = sentClaims(fixture, 'acquire')
    expect(repeatedAcquire.value().grant.claim).toBe(originalClaim)

    // This request has a long timeout and is not repeated, so its grant arrives 50 ms after the deadline.
    net.next('acquire', { delayAfterMs: 950 })
    const lateAcquire = track(
      client().acquire('k2', { ttlMs: 1_000, marginMs: 100, callTimeoutMs: 2_000, renew: false }),
    )
    await clock.advance(960)
    await clock.advanceUntil(() => lateAcquire.state() !== 'waiting')

    const [lateCall, nextCall] = net.callsOf('acquire').filter(({ request }) => request.key === 'k2')
    expect(nextCall?.request.claim).not.toBe(lateCall?.request.claim)
    expect(sentClaims(fixture, 'withdraw')).toEqual([lateCall?.request.claim])
    expect(lateAcquire.value().grant.claim).toBe(nextCall?.request.claim)
  })

  it('a claim is withdrawn if the responses to both its request and the repeat are lost', async () => {
    const fixture = createClientFixture()
    const { clock, net, client } = fixture
    net.always('acquire', { dropAfter: true })

    const attempt = track(client().tryAcquire('k', { ttlMs: 60_000, callTimeoutMs: 100 }))
    await clock.advance(200)

    expect(attempt.error()).toMatchObject({ code: 'STORE_ERROR', outcome: 'unknown' })
    const [firstClaim, repeatedClaim] = sentClaims(fixture, 'acquire')
    expect(repeatedClaim).toBe(firstClaim)
    expect(sentClaims(fixture, 'withdraw')).toEqual([firstClaim])
    expect(await fixture.readHolder('k')).toBeUndefined()
  })

  it('a claim whose request was certainly not applied is not withdrawn', async () => {
    const { clock, net, client } = createClientFixture()
    net.always('acquire', { dropBefore: 'error' })

    const attempt = track(client().tryAcquire('k'))
    await clock.advance(5_000)

    expect(attempt.error()).toMatchObject({ outcome: 'none' })
    expect(net.calls.map(({ operation }) => operation)).toEqual(['acquire'])
  })

  it('a claim is withdrawn if its caller aborts after the request timed out, before the late grant', async () => {
    const fixture = createClientFixture({ enforcesTimeouts: false })
    const { clock, memory, net, client } = fixture
    net.always('acquire', { delayAfterMs: 500 })
    const controller = new AbortController()
    const waiter = track(
      client().acquire('k', { callTimeoutMs: 100, ttlMs: 60_000, signal: controller.signal, retry: () => 60_000 }),
    )
    net.dropWakeUps = true

    // The store has granted the key, but the caller has no response yet, and sleeps until its next attempt.
    await clock.advance(499)
    expect(waiter.state()).toBe('waiting')
    expect((await memory.inspect('k'))?.state).toBe('held')

    controller.abort()
    await clock.settle()
    expect(await fixture.readHolder('k')).toBeUndefined()
  })

  it("a waiter that aborts is removed from the store's queue", async () => {
    const { clock, memory, client } = createClientFixture()
    await client().acquire('k')
    const controller = new AbortController()
    const waiter = track(client().acquire('k', { signal: controller.signal }))
    await clock.advance(100)
    expect((await memory.inspect('k'))?.waiters).toHaveLength(1)

    controller.abort()
    await clock.settle()

    expect(waiter.state()).toBe('rejected')
    expect((await memory.inspect('k'))?.waiters).toEqual([])
  })

  it('a claim is withdrawn if only a late response shows that it was queued', async () => {
    const { clock, memory, net, client } = createClientFixture({ enforcesTimeouts: false })
    await client().acquire('k')
    net.always('acquire', { delayAfterMs: 500 })
    const controller = new AbortController()
    const { signal } = controller
    const waiter = track(client().acquire('k', { callTimeoutMs: 100, signal, retry: () => 60_000 }))
    await clock.advance(1_000) // the requests time out, and their responses arrive while the waiter sleeps

    controller.abort()
    await clock.settle()

    expect(waiter.state()).toBe('rejected')
    expect((await memory.inspect('k'))?.waiters).toEqual([])
  })
})

describe('a waiter that gave up', () => {
  it.each(['aborted', 'timed out'])('a waiter that has %s sends one withdrawal, and then nothing', async (ending) => {
    const { clock, net, client } = createClientFixture()
    const lease = await client().acquire('k')
    const controller = new AbortController()
    const waitMs = ending === 'aborted' ? Number.POSITIVE_INFINITY : 1_500
    const waiter = track(client().acquire('k', { waitMs, signal: controller.signal }))

    await clock.advance(1_500)
    if (ending === 'aborted') controller.abort()
    await clock.settle()
    expect(waiter.state()).toBe('rejected')

    const callsSoFar = net.calls.length
    // After a timeout, the client also inspects the key, so that the error can say how long it has been held.
    const expectedOperations = ending === 'aborted' ? ['withdraw'] : ['inspect', 'withdraw']
    const lastOperations = net.calls.slice(-expectedOperations.length).map(({ operation }) => operation)
    expect(lastOperations.sort()).toEqual(expectedOperations)

    await lease.release()
    await clock.advance(60_000)
    expect(net.calls.slice(callsSoFar).map(({ operation }) => operation)).toEqual(['release'])
  })
})

// A delayed request could lock the key again after its lease is lost. The withdrawal prevents that, but it also frees
// the key, so it waits until the lease's expiry or release to give the work time to stop.
describe('a lost lease', () => {
  /** Returns at the lease's deadline, 1 s before its expiry, while its renewals are still in flight. */
  const loseLeaseWithRenewalsInFlight = async (fixture: ClientFixture) => {
    const { clock, net, client } = fixture
    const lease = await client().acquire('k', { ttlMs: 10_000, marginMs: 1_000 })
    await clock.advance(4_000)

    net.hang('renew')
    await clock.advanceUntil(() => !lease.held)

    expect(clock.monoMs()).toBe(1_000 + 9_000) // the clock starts at 1,000
    return lease
  }

  it('a lost lease with a request in flight is withdrawn at its known expiry, not earlier', async () => {
    const fixture = createClientFixture()
    const { clock, net } = fixture
    const lease = await loseLeaseWithRenewalsInFlight(fixture)

    await clock.advance(999)
    expect(net.callsOf('withdraw')).toEqual([])

    await clock.advance(1)
    expect(sentClaims(fixture, 'withdraw')).toEqual([lease.grant.claim])
  })

  it('a lost lease with a request in flight is withdrawn as soon as it is released', async () => {
    const fixture = createClientFixture()
    const { net } = fixture
    const lease = await loseLeaseWithRenewalsInFlight(fixture)

    expect(await lease.release()).toEqual({ is: 'lost', reason: 'deadline' })

    expect(sentClaims(fixture, 'withdraw')).toEqual([lease.grant.claim])
    expect(net.callsOf('release')).toEqual([])
    expect(await healAndReadHolder(fixture)).toBeUndefined() // the late renewals were refused
  })

  it('a lost lease that was withdrawn at its expiry is not withdrawn again when it is released', async () => {
    const fixture = createClientFixture()
    const lease = await loseLeaseWithRenewalsInFlight(fixture)

    await fixture.clock.advance(1_000)
    await lease.release()
    await fixture.clock.advance(10_000)

    expect(sentClaims(fixture, 'withdraw')).toHaveLength(1)
  })

  it('a lost lease is withdrawn if one of its acquire requests may still arrive', async () => {
    const fixture = createClientFixture()
    const { clock, net, client } = fixture
    // The first request reaches the store only after 30 s. Its repeat gets the lease.
    net.next('acquire', { delayBeforeMs: 30_000 })
    const acquiring = track(client().acquire('k', { ttlMs: 10_000, marginMs: 1_000, callTimeoutMs: 100, renew: false }))
    await clock.advance(100)
    const lease = acquiring.value()

    await clock.advance(12_000)
    expect(lease.held).toBe(false)
    expect(sentClaims(fixture, 'withdraw')).toEqual([lease.grant.claim])

    await clock.advance(30_000)
    expect(await fixture.readHolder('k')).toBeUndefined()
  })

  it('a lost lease is withdrawn at its expiry if a renewal has an unknown outcome', async () => {
    const fixture = createClientFixture()
    const { clock, net, client } = fixture
    const cause = new Error('locked row')
    const store: LeaseStore = { ...net, renew: async (leases) => leases.map(() => ({ is: 'unknown', cause })) }
    const lease = await client({ store }).acquire('k', { ttlMs: 10_000, marginMs: 1_000 })

    await clock.advance(9_999)
    expect(lease.held).toBe(false)
    expect(sentClaims(fixture, 'withdraw')).toEqual([])

    await clock.advance(1)
    expect(sentClaims(fixture, 'withdraw')).toEqual([lease.grant.claim])
  })

  it('a lost lease is withdrawn if a renewal is confirmed after the loss', async () => {
    const fixture = createClientFixture({ enforcesTimeouts: false })
    const { clock, net, client } = fixture
    const lease = await client().acquire('k', { ttlMs: 10_000, marginMs: 1_000, renew: false, callTimeoutMs: 500 })
    await clock.advance(8_000)

    // The store applies the renewal at 8 s. The lease is lost at 9 s, and the confirmation arrives at 11 s.
    net.next('renew', { delayAfterMs: 3_000 })
    const renewal = track(lease.renew())
    await clock.advance(2_000)
    expect(renewal.error()).toMatchObject({ code: 'STORE_ERROR' })

    await clock.advance(1_000)
    expect(sentClaims(fixture, 'withdraw')).toEqual([lease.grant.claim])
    expect(await fixture.readHolder('k')).toBeUndefined()
  })

  it('a lease is lost and withdrawn if a blocked event loop delays a confirmation past the deadline', async () => {
    const fixture = createClientFixture()
    const { clock, net, client } = fixture
    const responseGate = createGate()
    const store: LeaseStore = {
      ...net,
      renew: async (leases) => {
        const outcomes = await net.renew(leases)
        await responseGate.promise
        return outcomes
      },
    }
    const lease = await client({ store }).acquire('k', { ttlMs: 10_000, marginMs: 1_000, renew: false })
    const renewal = track(lease.renew())
    await clock.advance(500)

    // After the block, only microtasks run, so the client sees the confirmation before any timer has fired.
    clock.block(9_000)
    responseGate.open()
    for (let i = 0; i < 20; i++) await Promise.resolve()
    expect(renewal.error()).toMatchObject({ code: 'LEASE_LOST', reason: 'deadline' })

    await clock.advance(500) // the lease's expiry
    expect(sentClaims(fixture, 'withdraw')).toEqual([lease.grant.claim])
  })

  it('a lost lease without requests in flight is left to expire', async () => {
    const { clock, net, client } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 1_000, renew: false })

    await clock.advance(30_000)

    expect(lease.held).toBe(false)
    expect(net.calls.map(({ operation }) => operation)).toEqual(['acquire'])
  })

  it('releasing a lost lease before its expiry frees the key early', async () => {
    const { clock, net, client, readHolder } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 10_000, marginMs: 5_000, renew: false })
    await clock.advance(5_000)

    expect(await lease.release()).toEqual({ is: 'lost', reason: 'deadline' })
    await clock.settle()

    expect(net.callsOf('withdraw')).toHaveLength(1)
    expect(await readHolder('k')).toBeUndefined()
  })
})

// In a handover, one acquire request releases a lease (`replaces`) and takes its key for the client's next waiter.
describe('a handover that does not complete', () => {
  it.each(['aborted', 'closed'])(
    'a handover that is %s in flight withdraws both the old and the new claim',
    async (ending) => {
      const fixture = createClientFixture()
      const { clock, net, client } = fixture
      const leases = client()
      const lease = await leases.acquire('k', { ttlMs: 60_000 })
      const controller = new AbortController()
      const firstWaiter = track(leases.acquire('k', { signal: controller.signal, ttlMs: 60_000 }))
      const secondWaiter = track(leases.acquire('k', { ttlMs: 60_000 }))

      net.next('acquire', { hang: true })
      const release = track(lease.release())
      await clock.settle()
      if (ending === 'aborted') controller.abort(new Error('stop'))
      else void leases.close()
      await clock.settle()

      expect(firstWaiter.state()).toBe('rejected')
      expect(release.value()).toMatchObject({ is: 'unknown' })
      const [, handoverClaim] = sentClaims(fixture, 'acquire')
      expect(sentClaims(fixture, 'withdraw').sort()).toEqual([lease.grant.claim, handoverClaim].sort())

      // Unless the client is closed, the second waiter gets the key with an ordinary acquire.
      await clock.advance(100)
      if (ending === 'aborted') {
        expect(secondWaiter.value().token).toBe(2)
        expect(net.callsOf('acquire').at(-1)?.request.replaces).toBeUndefined()
        await secondWaiter.value().release()
      } else expect(secondWaiter.state()).toBe('rejected')
      expect(await healAndReadHolder(fixture)).toBeUndefined()
    },
  )

  it('if the store refuses the new claim as ended, the handover is repeated with another claim', async () => {
    const { clock, memory, net, client } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k', { ttlMs: 60_000 })
    const waiter = track(leases.acquire('k'))

    // Ends the claim of the next request, and only that one, before the request reaches the store.
    const originalAcquire = net.acquire
    net.acquire = async (request, call) => {
      net.acquire = originalAcquire
      await memory.withdraw(request.key, request.claim)
      return originalAcquire(request, call)
    }
    void lease.release()
    await clock.advance(5_000)

    expect(waiter.value().token).toBe(2)
    expect(net.callsOf('acquire').at(-1)?.request.replaces).toBe(lease.grant.claim)
  })
})

describe('sending withdrawals', () => {
  /** Aborts a hanging acquire for each key, which makes the client withdraw its claim. */
  const abandonAcquires = async (fixture: ClientFixture, keys = ['k']) => {
    const { clock, net, client } = fixture
    net.hang('acquire')
    const controller = new AbortController()
    const leases = client()
    for (const key of keys) void leases.acquire(key, { signal: controller.signal }).catch(() => {})
    await clock.settle()
    controller.abort()
    return leases
  }

  it('a withdrawal is retried with backoff until it is confirmed, and each failure is reported', async () => {
    const fixture = createClientFixture()
    const { clock, net, eventsOfType } = fixture
    net.always('withdraw', { fail: new Error('down') })

    await abandonAcquires(fixture)
    await clock.advance(30_000)
    // The delay between attempts doubles from 100 ms up to 5 s.
    const failedAttempts = net.callsOf('withdraw').length
    expect(failedAttempts).toBeGreaterThan(8)
    expect(failedAttempts).toBeLessThan(30)
    expect(eventsOfType('withdrawal-pending').map(({ attempt }) => attempt)).toEqual(
      Array.from({ length: failedAttempts }, (_, i) => i + 1),
    )

    net.heal()
    await clock.advance(10_000)
    expect(net.callsOf('withdraw')).toHaveLength(failedAttempts + 1)
    expect(await fixture.readHolder('k')).toBeUndefined()
  })

  it('a withdrawal that keeps failing is eventually given up and reported', async () => {
    const fixture = createClientFixture()
    const { clock, net, eventsOfType } = fixture
    net.always('withdraw', { fail: new Error('down') })

    await abandonAcquires(fixture)
    await clock.advance(120_000) // the client retries for a minute
    expect(eventsOfType('withdrawal-failed')).toMatchObject([{ key: 'k', cause: { code: 'STORE_ERROR' } }])

    const failedAttempts = net.callsOf('withdraw').length
    await clock.advance(120_000)
    expect(net.callsOf('withdraw')).toHaveLength(failedAttempts)
    expect(clock.pending).toBe(0)
  })

  it('an unanswered withdrawal does not keep the process alive', async () => {
    const fixture = createClientFixture({ enforcesTimeouts: false })
    const { clock, net } = fixture
    net.hang('withdraw')

    await abandonAcquires(fixture)
    await clock.advance(3_000) // the acquire has timed out, and the second withdrawal is in flight

    expect(net.callsOf('withdraw')).toHaveLength(2)
    expect(clock.pending).toBeGreaterThan(0)
    expect(clock.keepsAlive).toBe(false)
  })

  it('64 withdrawals are sent 16 at a time, and a failing one does not keep the process alive', async () => {
    const fixture = createClientFixture()
    const { clock, net } = fixture
    net.always('withdraw', { delayAfterMs: 100 })
    const keys = Array.from({ length: 64 }, (_, i) => `k${i}`)

    await abandonAcquires(fixture, keys)
    await clock.settle()
    expect(net.callsOf('withdraw')).toHaveLength(16)
    await clock.advance(2_001) // the abandoned acquires have timed out
    expect(net.callsOf('withdraw')).toHaveLength(64)

    net.always('withdraw', { fail: new Error('down') })
    await abandonAcquires(fixture)
    await clock.advance(2_500)
    expect(clock.pending).toBeGreaterThan(0)
    expect(clock.keepsAlive).toBe(false)
  })
})
