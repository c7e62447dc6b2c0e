// The callers of one client queue up for each key, and only the first of them asks the store. When a holder releases
// while a caller waits, one acquire request both ends the old lease and asks for the next: a handover.
import { describe, expect, it } from 'vitest'
import { type Lease, LeaseHeldError, LeaseLostError, StoreError, TooManyWaitersError } from '../../src/index.js'
import { CLOCK_START_MS, type ClientFixture, createClientFixture, track } from './fixture.js'

/** Waits for the key `k`, adds `name` to `grantOrder`, and holds the key for `holdMs`. Returns the lease's token. */
function holdAndLog(
  { clock }: ClientFixture,
  leases: ReturnType<ClientFixture['client']>,
  name: string,
  grantOrder: string[],
  holdMs = 10,
) {
  return leases.hold('k', { waitMs: Number.POSITIVE_INFINITY, ttlMs: 30_000 }, async ({ token }) => {
    grantOrder.push(name)
    await new Promise<void>((resolve) => void clock.setTimer(holdMs, resolve))
    return token
  })
}

describe('the local queue', () => {
  it('callers of one client get the key in order, each with its own token', async () => {
    const fixture = createClientFixture()
    const leases = fixture.client()
    const grantOrder: string[] = []
    const names = Array.from({ length: 20 }, (_, i) => `w${i}`)

    const holds = names.map((name) => holdAndLog(fixture, leases, name, grantOrder))
    const tokens = await fixture.clock.advanceUntil(Promise.all(holds))

    expect(grantOrder).toEqual(names)
    expect(tokens).toEqual(names.map((_, i) => i + 1))
  })

  it.each([100, 1_000])('%i callers ask the store one at a time, with one request for each handover', async (count) => {
    const { clock, net, memory, client } = createClientFixture()
    const leases = client()
    let lease = await leases.acquire('k')
    const waiters = Array.from({ length: count }, () => leases.acquire('k', { waitMs: 60_000 }))
    await clock.settle()
    expect(net.calls).toHaveLength(1) // waiters send nothing while their client holds the key

    for (const waiter of waiters) {
      void lease.release()
      lease = await waiter
    }
    expect(lease.token).toBe(count + 1)
    await lease.release()

    expect(net.callsOf('acquire')).toHaveLength(count + 1)
    expect(net.callsOf('release')).toHaveLength(1)
    expect(net.calls).toHaveLength(count + 2)
    expect((await memory.inspect('k'))?.state).toBe('free')
  })

  it('while another process holds the key, only the first waiter asks the store', async () => {
    const { clock, net, client } = createClientFixture()
    const remoteLease = await client().acquire('k')
    const leases = client()

    const waiters = Array.from({ length: 1_000 }, () => track(leases.acquire('k', { waitMs: 60_000 })))
    await clock.advance(10_000)
    const claims = new Set(net.callsOf('acquire').map(({ request }) => request.claim))
    expect(claims.size).toBe(2) // the holder's and the first waiter's
    // After its first request, the waiter polls once a second to keep its place in the store's queue.
    expect(net.callsOf('acquire').length).toBeLessThanOrEqual(2 + 11)

    await remoteLease.release()
    await clock.settle()
    expect(waiters.filter(({ state }) => state() === 'resolved')).toHaveLength(1)
    expect(waiters[0]?.state()).toBe('resolved')
  })

  it('waiters that abort leave the queue, and the others keep their order', async () => {
    const { clock, net, client } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k')
    const controllers = Array.from({ length: 5 }, () => new AbortController())
    const waiters = controllers.map(({ signal }) => track(leases.acquire('k', { signal })))

    const abortReason = new Error('changed my mind')
    controllers[2]?.abort(abortReason)
    controllers[0]?.abort(abortReason)
    await clock.settle()
    expect(waiters.map(({ state }) => state())).toEqual(['rejected', 'waiting', 'rejected', 'waiting', 'waiting'])
    expect(waiters[2]?.error()).toBe(abortReason)
    expect(net.callsOf('withdraw')).toEqual([]) // they had sent no request

    void lease.release()
    for (const position of [1, 3, 4]) {
      await clock.settle()
      expect(waiters[position]?.state()).toBe('resolved')
      void waiters[position]?.value().release()
    }
  })

  it('a wait that times out behind a lease of the same client names that client as the holder', async () => {
    const { clock, net, client } = createClientFixture()
    const leases = client({ holder: 'me' })
    await leases.acquire('k', { ttlMs: 60_000 })

    const waiter = track(leases.acquire('k', { waitMs: 500 }))
    await clock.advance(500)

    expect(waiter.error()).toBeInstanceOf(LeaseHeldError)
    expect(waiter.error()).toMatchObject({ holder: 'me', waitedMs: 500, remainingMs: 59_500 })
    // The waiter sends no acquire. It only inspects the key for the error message.
    expect(net.calls.map(({ operation }) => operation)).toEqual(['acquire', 'inspect'])
  })

  it("a queued wait times out with the first waiter's last refusal, or with StoreError if there was none", async () => {
    const { clock, net, client } = createClientFixture()
    await client({ holder: 'other' }).acquire('k')

    const refusedClient = client()
    void refusedClient.acquire('k', { waitMs: 60_000 }).catch(() => {})
    const behindRefusal = track(refusedClient.acquire('k', { waitMs: 500 }))
    await clock.advance(500)
    expect(behindRefusal.error()).toMatchObject({ code: 'LEASE_HELD', holder: 'other' })

    net.hang('acquire')
    const unansweredClient = client()
    void unansweredClient.acquire('k2', { waitMs: 60_000 }).catch(() => {})
    const behindHangingRequest = track(unansweredClient.acquire('k2', { waitMs: 500 }))
    await clock.advance(500)
    expect(behindHangingRequest.error()).toBeInstanceOf(StoreError)
  })

  it('callers that time out together all get an error that names the holder', async () => {
    const { clock, client } = createClientFixture()
    await client({ holder: 'other' }).acquire('k', { ttlMs: 60_000 })
    const leases = client()

    const waiters = Array.from({ length: 5 }, () => track(leases.acquire('k', { waitMs: 200 })))
    await clock.advance(201)

    for (const { error } of waiters) expect(error()).toMatchObject({ code: 'LEASE_HELD', holder: 'other' })
  })

  it('if the store hangs, a queued wait gets StoreError instead of the refusal of an earlier wait', async () => {
    const { clock, net, client } = createClientFixture()
    const remoteLease = await client({ holder: 'other' }).acquire('k')
    const leases = client()
    const earlierWaiter = track(leases.acquire('k', { waitMs: 200 }))
    await clock.advance(201)
    expect(earlierWaiter.error()).toBeInstanceOf(LeaseHeldError)
    await remoteLease.release()

    net.hang('acquire')
    void leases.acquire('k', { waitMs: 60_000 }).catch(() => {})
    const queuedWaiter = track(leases.acquire('k', { waitMs: 200 }))
    await clock.advance(201)

    expect(queuedWaiter.error()).toBeInstanceOf(StoreError)
  })

  it("a waiter gets the key if both its waitMs and the holder's lease end while the event loop is blocked", async () => {
    const { clock, client } = createClientFixture()
    const leases = client()
    await leases.acquire('k', { ttlMs: 1_000, renew: false })
    const waiter = track(leases.acquire('k', { waitMs: 500 }))

    clock.block(2_000)
    await clock.settle()
    expect(waiter.value().token).toBe(2)

    // The queue still works afterwards.
    await waiter.value().release()
    expect((await leases.acquire('k')).token).toBe(3)
  })

  it('a caller beyond maxLocalWaiters is rejected immediately, and other keys are not affected', async () => {
    const { clock, client } = createClientFixture()
    const leases = client({ maxLocalWaiters: 3 })
    await leases.acquire('k')
    const waiters = [1, 2, 3].map(() => track(leases.acquire('k')))

    const excessWaiter = track(leases.acquire('k'))
    await clock.settle()

    expect(excessWaiter.error()).toBeInstanceOf(TooManyWaitersError)
    expect(excessWaiter.error()).toMatchObject({ key: 'k', code: 'TOO_MANY_WAITERS' })
    expect(waiters.map(({ state }) => state())).toEqual(['waiting', 'waiting', 'waiting'])
    expect((await leases.acquire('another key')).held).toBe(true)
  })

  it('with maxLocalWaiters: 0, a caller that does not have to wait still gets the key', async () => {
    const { client } = createClientFixture()
    const leases = client({ maxLocalWaiters: 0 })

    const lease = await leases.acquire('k')
    await expect(leases.acquire('k')).rejects.toBeInstanceOf(TooManyWaitersError)

    await lease.release()
    expect((await leases.acquire('k')).token).toBe(2)
  })

  it('if a lease is lost and never released, the next waiter gets the key when it expires', async () => {
    const { clock, client } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k', { ttlMs: 1_000, renew: false })
    const waiter = track(leases.acquire('k', { waitMs: 60_000 }))

    await clock.advance(899) // the deadline is at 900 ms
    expect(waiter.state()).toBe('waiting')

    await clock.advance(101)
    expect(lease.held).toBe(false)
    expect(waiter.value().token).toBe(lease.token + 1)
  })
})

// The client deletes idle queues after every 256 new keys, so 600 keys cause two such sweeps.
describe('idle queues', () => {
  it('the queue of a key with a holder or a waiter survives the use of many other keys', async () => {
    const { clock, net, client } = createClientFixture()
    await client({ holder: 'other' }).acquire('wanted')
    const leases = client({ holder: 'me' })
    await leases.acquire('held')
    const waiter = track(leases.acquire('wanted', { waitMs: 60_000, ttlMs: 30_000 }))
    await clock.settle()

    for (let i = 0; i < 600; i++) await (await leases.acquire(`other:${i}`)).release()

    // Only a surviving queue can name the holder without asking the store.
    const acquiresBefore = net.callsOf('acquire').length
    expect(await leases.tryHold('held', () => 1)).toMatchObject({ held: false, by: 'me' })
    expect(await leases.tryHold('wanted', () => 1)).toMatchObject({ held: false, by: 'other' })
    expect(net.callsOf('acquire')).toHaveLength(acquiresBefore)
    expect(waiter.state()).toBe('waiting')
  })

  it('a key whose queue has become idle is acquired again without waiting', async () => {
    const { client } = createClientFixture()
    const leases = client()
    const tokens: number[] = []

    // Each key is used twice. The clock never advances, so an acquire that had to wait would hang.
    for (let i = 0; i < 1_200; i++) {
      const lease = await leases.acquire(`k${i % 600}`)
      tokens.push(lease.token)
      await lease.release()
    }

    expect(new Set(tokens)).toEqual(new Set([1, 2]))
  })
})

describe('tryAcquire while other callers of the client use the key', () => {
  it("tryAcquire gets the key if its client's lease is past the deadline, even before a timer has fired", async () => {
    const { clock, memory, client, eventsOfType } = createClientFixture()
    const leases = client()
    const overdueLease = await leases.acquire('k', { ttlMs: 1_000 })
    clock.block(2_000)
    await memory.withdraw('k', overdueLease.grant.claim)

    const trying = track(leases.tryAcquire('k'))
    await clock.settle()

    expect(trying.value()?.token).toBe(overdueLease.token + 1)
    expect(eventsOfType('lost')).toHaveLength(1)
  })

  it('tryAcquire and tryHold are refused without a request if their client holds the key', async () => {
    const { clock, net, client } = createClientFixture()
    const leases = client({ holder: 'me' })
    await leases.acquire('k')
    void leases.acquire('k').catch(() => {})

    expect(await leases.tryAcquire('k')).toBeNull()
    expect(await leases.tryHold('k', () => 1)).toMatchObject({ held: false, by: 'me', remainingMs: 30_000 })
    expect(clock.monoMs()).toBe(CLOCK_START_MS)
    expect(net.calls).toHaveLength(1)
  })

  it("tryHold immediately gets the first waiter's last refusal, without a request", async () => {
    const { clock, net, client } = createClientFixture()
    await client({ holder: 'other' }).acquire('k')
    const leases = client()
    void leases.acquire('k', { waitMs: 60_000 }).catch(() => {})
    await clock.advance(100)
    const callsBefore = net.calls.length

    expect(await leases.tryHold('k', () => 1)).toMatchObject({ held: false, by: 'other' })
    expect(clock.monoMs()).toBe(CLOCK_START_MS + 100)
    expect(net.calls).toHaveLength(callsBefore)
  })

  it("tryAcquire immediately gets the first waiter's last StoreError", async () => {
    const { clock, net, client } = createClientFixture()
    const leases = client()
    net.always('acquire', { dropBefore: 'error' })
    void leases.acquire('k', { waitMs: 60_000, retry: () => 30_000 }).catch(() => {})
    await clock.advance(100)

    const trying = track(leases.tryAcquire('k'))
    await clock.settle()

    expect(trying.error()).toBeInstanceOf(StoreError)
  })

  it.each([
    ['granted', null],
    ['refused', null],
    ['failed', StoreError],
  ] as const)("tryAcquire shares the result of another caller's request in flight: %s", async (result, errorClass) => {
    const { clock, net, client } = createClientFixture()
    if (result === 'refused') await client({ holder: 'other' }).acquire('k')
    const callsBefore = net.calls.length
    net.dropWakeUps = true // the subscription's first wake-up would cause a second request
    net.next('acquire', { delayBeforeMs: 100, ...(result === 'failed' ? { dropBefore: 'error' as const } : {}) })
    const leases = client()
    void leases.acquire('k', { waitMs: 60_000 }).catch(() => {})

    const trying = track(leases.tryAcquire('k'))
    await clock.advance(100)

    // A grant goes to the other caller, so tryAcquire returns null in that case too.
    if (errorClass === null) expect(trying.value()).toBeNull()
    else expect(trying.error()).toBeInstanceOf(errorClass)
    expect(net.callsOf('acquire').length - callsBefore).toBe(1)
  })

  it("tryAcquire waits for its client's release in flight, and then gets the key", async () => {
    const { clock, net, client } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k')
    net.next('release', { delayAfterMs: 100 })
    const releasing = track(lease.release())

    const trying = track(leases.tryAcquire('k'))
    await clock.advance(100)

    expect(releasing.value()).toEqual({ is: 'released' })
    expect(trying.value()?.token).toBe(2)
  })
})

describe('a handover', () => {
  it('the release resolves as soon as the store has responded to the handover', async () => {
    const { clock, net, client, eventsOfType } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k')
    const waiter = track(leases.acquire('k'))
    net.next('acquire', { delayAfterMs: 100 })

    // The holder's lease ends immediately, before the store has responded.
    const releasing = track(lease.release())
    expect(lease.held).toBe(false)
    expect(lease.signal.aborted).toBe(true)

    await clock.advance(99)
    expect(releasing.state()).toBe('waiting')
    expect(waiter.state()).toBe('waiting')

    await clock.advance(1)
    expect(releasing.value()).toEqual({ is: 'released' })
    expect(waiter.value().token).toBe(2)
    expect(eventsOfType('released')).toEqual([{ type: 'released', key: 'k', token: 1 }])
    expect(net.callsOf('acquire')[1]?.request).toMatchObject({ replaces: lease.grant.claim })
  })

  it("the new lease's deadline counts from when the handover was sent", async () => {
    const { clock, net, client } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k', { ttlMs: 10_000 })
    const waiter = track(leases.acquire('k', { ttlMs: 20_000 }))
    await clock.advance(1_000)

    net.next('acquire', { delayAfterMs: 300 })
    void lease.release()
    await clock.advance(300)

    expect(waiter.value().remainingMs).toBe(17_700) // the TTL, minus 2,000 ms of margin and 300 ms of delay
  })

  it("a process in the store's queue gets its turn before the next local waiter", async () => {
    const fixture = createClientFixture()
    const { clock, client } = fixture
    const localClient = client()
    const remoteClient = client()
    const grantOrder: string[] = []
    const lease = await localClient.acquire('k')
    const holds = [1, 2, 3].map((i) => holdAndLog(fixture, localClient, `local-${i}`, grantOrder))
    await clock.advance(100)
    holds.push(holdAndLog(fixture, remoteClient, 'remote', grantOrder))
    await clock.advance(100)

    await lease.release()
    await clock.advanceUntil(Promise.all(holds))

    expect(grantOrder).toEqual(['remote', 'local-1', 'local-2', 'local-3'])
  })

  it('the release succeeds even if another process gets the key instead of the local waiter', async () => {
    const { clock, client } = createClientFixture()
    const localClient = client()
    const remoteClient = client()
    const lease = await localClient.acquire('k')
    const localWaiter = track(localClient.acquire('k', { waitMs: 60_000 }))
    const remoteWaiter = track(remoteClient.acquire('k', { waitMs: 60_000 }))
    await clock.advance(100)

    const releasing = track(lease.release())
    await clock.settle()

    expect(releasing.value()).toEqual({ is: 'released' })
    expect(localWaiter.state()).toBe('waiting')
    expect(remoteWaiter.state()).toBe('resolved')
  })

  it('on a store without a queue, another process gets a turn after maxHandovers handovers in a row', async () => {
    const fixture = createClientFixture({ fair: false })
    const { clock, net, client } = fixture
    // The local client pauses for 50 ms after maxHandovers, and the other process has to find that gap by polling.
    net.dropWakeUps = true
    const localClient = client({ maxHandovers: 3 })
    const remoteClient = client({ retry: () => 20 })
    const grantOrder: string[] = []
    const lease = await localClient.acquire('k')
    const holds = Array.from({ length: 10 }, (_, i) => holdAndLog(fixture, localClient, `local-${i}`, grantOrder, 100))
    holds.push(holdAndLog(fixture, remoteClient, 'remote', grantOrder))

    await lease.release()
    await clock.advanceUntil(Promise.all(holds))

    expect(grantOrder.indexOf('remote')).toBeLessThanOrEqual(4)
    expect(net.callsOf('acquire').some(({ request }) => request.queue !== undefined)).toBe(false)
    let handoversInARow = 0
    for (const { request } of net.callsOf('acquire')) {
      handoversInARow = request.replaces === undefined ? 0 : handoversInARow + 1
      expect(handoversInARow).toBeLessThanOrEqual(3)
    }
  })

  it('maxHandovers does not limit handovers through a store with a queue', async () => {
    const { clock, net, client } = createClientFixture()
    const leases = client({ maxHandovers: 3 })
    let lease = await leases.acquire('k')
    const waiters = Array.from({ length: 20 }, () => leases.acquire('k'))

    for (const waiter of waiters) {
      void lease.release()
      lease = await clock.advanceUntil(waiter)
    }

    expect(net.callsOf('release')).toEqual([]) // every release was part of a handover
  })

  it('a handover that finds the key taken reports the loss, and the next caller keeps waiting', async () => {
    const { clock, memory, client } = createClientFixture()
    const leases = client()
    const holding = track(
      leases.hold('k', async () => {
        await memory.revoke('k', { force: true })
        await memory.acquire({ key: 'k', claim: 'thief', holder: 'thief', ttlMs: 5_000 })
        return 'done'
      }),
    )
    const waiter = track(leases.acquire('k', { waitMs: 60_000 }))

    await clock.advance(1_000)
    expect(holding.error()).toBeInstanceOf(LeaseLostError)
    expect(holding.error()).toMatchObject({ outcome: { is: 'returned', value: 'done' } })
    expect(waiter.state()).toBe('waiting')

    await clock.advance(5_000)
    expect(waiter.value().held).toBe(true)
  })

  it('a handover whose response was lost is retried with the same claim, and no loss is reported', async () => {
    const { clock, net, client, eventsOfType } = createClientFixture()
    const leases = client()
    const holding = track(leases.hold('k', async () => 'done'))
    let nextLease: Lease | undefined
    void leases.acquire('k').then((lease) => {
      nextLease = lease
    })

    // hold has already sent its request, so this fault hits the handover.
    net.next('acquire', { dropAfter: true })
    await clock.advance(10_000)

    const [, handoverClaim, retryClaim] = net.callsOf('acquire').map(({ request }) => request.claim)
    expect(retryClaim).toBe(handoverClaim)
    expect(nextLease?.held).toBe(true)
    expect(eventsOfType('lost')).toEqual([])
    expect(holding.value()).toBe('done')
  })

  it.each([
    ['lost', 'its first request is answered', {}],
    ['unknown', 'an unanswered request may have released it', { dropAfter: true }],
  ])('a handover that finds the old lease gone reports it as %s if %s', async (outcome, _, fault) => {
    const { clock, memory, net, client } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k')
    track(leases.acquire('k'))

    await memory.revoke('k', { force: true })
    await memory.acquire({ key: 'k', claim: 'other', holder: 'other', ttlMs: 60_000 })
    net.next('acquire', fault)

    expect(await clock.advanceUntil(lease.release())).toMatchObject({ is: outcome })
  })

  it("if a handover's response is lost and its retry is not applied, the release is unknown (G13)", async () => {
    const { clock, net, client } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k')
    void leases.acquire('k').catch(() => {})
    net.next('acquire', { dropAfter: 'error' }, { dropBefore: 'error' })

    const releasing = track(lease.release())
    await clock.advanceUntil(() => releasing.state() !== 'waiting')

    expect(releasing.value()).toMatchObject({ is: 'unknown', cause: { outcome: 'unknown' } })
  })

  it('a release waits at most two call timeouts for an unanswered handover', async () => {
    const { clock, net, client, eventsOfType } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k', { ttlMs: 10_000 })
    const waiter = track(leases.acquire('k', { ttlMs: 10_000, callTimeoutMs: 200, waitMs: 60_000 }))
    net.hang('acquire')

    const releasing = track(lease.release())
    await clock.advance(400)
    expect(releasing.value()).toMatchObject({ is: 'unknown', cause: { outcome: 'unknown' } })
    expect(eventsOfType('release-failed')).toHaveLength(1)

    // The handover succeeds later, but the outcome of the release is not reported a second time.
    await clock.advance(2_000)
    net.heal()
    await clock.advance(5_000)
    expect(waiter.value().held).toBe(true)
    expect(eventsOfType('release-failed')).toHaveLength(1)
    expect(eventsOfType('released')).toEqual([])
    expect(eventsOfType('lost')).toEqual([])
  })

  it('a lease with an unanswered acquire is released and withdrawn, not handed over', async () => {
    const { clock, net, client, readHolder } = createClientFixture()
    const leases = client()
    // The first request times out and stays in flight for 20 s, while its retry gets the lease.
    net.next('acquire', { delayBeforeMs: 20_000 })
    const acquiring = track(leases.acquire('k', { callTimeoutMs: 100, waitMs: 60_000 }))
    await clock.advance(200)
    const lease = acquiring.value()
    const waiter = track(leases.acquire('k'))

    await lease.release()
    await clock.advance(1_000)
    expect(net.callsOf('release')).toHaveLength(1)
    expect(net.callsOf('withdraw').map(({ request }) => request.claim)).toEqual([lease.grant.claim])

    // The delayed request finds the key free, but is refused because its claim was withdrawn.
    await waiter.value().release()
    await clock.advance(20_000)
    expect(await readHolder('k')).toBeUndefined()
  })
})

it('a retry policy that throws behind a holder of the same client rejects only its own caller', async () => {
  const { clock, client } = createClientFixture()
  const leases = client()
  const lease = await leases.acquire('k')
  const policyError = new Error('mine')
  const retry = () => {
    throw policyError
  }

  const failingWaiter = track(leases.acquire('k', { retry }))
  const nextWaiter = track(leases.acquire('k'))
  await clock.settle()
  expect(failingWaiter.error()).toBe(policyError)

  await lease.release()
  await clock.settle()
  expect(nextWaiter.value().held).toBe(true)
})
