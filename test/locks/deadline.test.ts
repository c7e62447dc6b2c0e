// A holder considers its lease lost at the deadline, one margin before the lease expires in the store (G5). Machine
// sleep, a blocked event loop and steps of the wall clock must not extend that deadline.
import { describe, expect, it } from 'vitest'
import { LeaseLostError } from '../../src/index.js'
import { CLOCK_START_MS, createClientFixture, track, watchSignal } from './fixture.js'

/** The deadline is 900 ms after the request was sent, unless the test renews the lease. */
const MANUAL_RENEWAL = { ttlMs: 1_000, marginMs: 100, renew: false }
const HOUR_MS = 3_600_000

describe('the deadline', () => {
  it('the deadline is the time of the request plus the TTL minus the margin', async () => {
    const { clock, net, client } = createClientFixture()
    net.next('acquire', { delayAfterMs: 50 })
    const lease = await clock.advanceUntil(client().acquire('k', MANUAL_RENEWAL))
    expect(lease.remainingMs).toBe(850)
    const watcher = watchSignal(lease, clock)
    const sentMs = net.callsOf('acquire')[0]?.sentMs ?? Number.NaN

    await clock.advance(849)
    expect(lease.held).toBe(true)
    expect(watcher.aborts).toBe(0)

    await clock.advance(1)
    expect(watcher).toMatchObject({ aborts: 1, atMs: sentMs + 900 })
    expect(watcher.reason).toBeInstanceOf(LeaseLostError)
    expect(watcher.reason).toMatchObject({ reason: 'deadline', key: 'k', token: lease.token })
    expect(lease.held).toBe(false)
    expect(lease.remainingMs).toBe(0)
    expect(() => lease.assertHeld()).toThrow(watcher.reason as Error)
  })

  it('after a lost response, the deadline counts from the retry', async () => {
    const { clock, net, client } = createClientFixture()
    net.next('acquire', { dropAfter: true })

    const lease = await clock.advanceUntil(client().acquire('k', { ...MANUAL_RENEWAL, callTimeoutMs: 100 }))

    const [firstCall, retry] = net.callsOf('acquire')
    expect(retry?.sentMs).toBe((firstCall?.sentMs ?? 0) + 100)
    expect(lease.remainingMs).toBe(900)
    expect(retry?.request.claim).toBe(firstCall?.request.claim)
  })

  it('after a renewal, the deadline counts from when that renewal was sent', async () => {
    const { clock, net, client } = createClientFixture()
    const lease = await client().acquire('k', MANUAL_RENEWAL)
    await clock.advance(500)

    net.next('renew', { delayAfterMs: 100 })
    await clock.advanceUntil(lease.renew())

    expect(lease.remainingMs).toBe(800)
  })

  it('the deadline uses the smaller of the requested and the granted TTL', async () => {
    const { clock, memory, client } = createClientFixture()
    const clientWithGrantedTtl = (ttlMs: number) =>
      client({
        store: {
          ...memory,
          acquire: async (request) => ({ ...(await memory.acquire(request)), ttlMs }) as never,
          renew: async (leases) => leases.map(() => ({ is: 'renewed' as const, ttlMs })),
        },
      })

    const longerLease = await clientWithGrantedTtl(2_000).acquire('more', MANUAL_RENEWAL)
    expect(longerLease.remainingMs).toBe(900)

    const shorterLease = await clientWithGrantedTtl(600).acquire('less', MANUAL_RENEWAL)
    expect(shorterLease.remainingMs).toBe(500)
    await clock.advance(100)
    await shorterLease.renew()
    expect(shorterLease.remainingMs).toBe(500)
  })

  it('another client gets the key no sooner than one margin after the deadline', async () => {
    const { clock, client } = createClientFixture()
    const lease = await client().acquire('k', { ...MANUAL_RENEWAL, marginMs: 300 })
    const watcher = watchSignal(lease, clock)

    const waiter = track(client().acquire('k', { waitMs: 5_000 }))
    await clock.advanceUntil(() => waiter.state() !== 'waiting')

    expect(waiter.value().token).toBe(lease.token + 1)
    expect(clock.monoMs() - watcher.atMs).toBeGreaterThanOrEqual(300)
  })

  it('held, remainingMs, assertHeld, signal and renew notice the deadline before any timer has fired', async () => {
    const { clock, client } = createClientFixture()
    const leases = client()
    const signalReadEarlier = (await leases.acquire('held', MANUAL_RENEWAL)).signal
    // The first check marks a lease as lost, so each member is tested on a separate lease.
    const leaseFor = {
      held: await leases.acquire('a', MANUAL_RENEWAL),
      remainingMs: await leases.acquire('b', MANUAL_RENEWAL),
      assertHeld: await leases.acquire('c', MANUAL_RENEWAL),
      signal: await leases.acquire('d', MANUAL_RENEWAL),
      renew: await leases.acquire('e', MANUAL_RENEWAL),
    }

    clock.block(950)
    expect(signalReadEarlier.aborted).toBe(false) // no timer has fired, and no getter of its lease was read
    expect(leaseFor.held.held).toBe(false)
    expect(leaseFor.remainingMs.remainingMs).toBe(0)
    expect(() => leaseFor.assertHeld.assertHeld()).toThrow(LeaseLostError)
    expect(leaseFor.signal.signal.aborted).toBe(true)
    await expect(leaseFor.renew.renew()).rejects.toMatchObject({ code: 'LEASE_LOST', reason: 'deadline' })

    await clock.settle()
    expect(signalReadEarlier.aborted).toBe(true)
  })

  it('a renewal is dropped if the deadline passes before it is sent', async () => {
    const { clock, net, client } = createClientFixture()
    const lease = await client().acquire('k', MANUAL_RENEWAL)

    const renewing = track(lease.renew())
    clock.block(950) // in the same turn of the event loop, so the renewal is still queued
    await clock.settle()

    expect(renewing.error()).toMatchObject({ code: 'LEASE_LOST', reason: 'deadline' })
    expect(net.callsOf('renew')).toEqual([])
  })

  it('a lease stays lost even if the store confirms a renewal after the deadline', async () => {
    const { clock, net, client, eventsOfType } = createClientFixture({ enforcesTimeouts: false })
    const lease = await client().acquire('k', { ...MANUAL_RENEWAL, callTimeoutMs: 2_000 })

    // The renewal is sent at 400 ms, the deadline is at 900 ms, and the confirmation arrives at 1,200 ms.
    await clock.advance(400)
    net.next('renew', { delayAfterMs: 800 })
    const renewing = track(lease.renew())
    await clock.advance(500)
    expect(lease.held).toBe(false)

    await clock.advance(300)
    expect(lease.held).toBe(false)
    expect(renewing.error()).toMatchObject({ reason: 'deadline' })
    expect(eventsOfType('renewed')).toEqual([])
    expect(eventsOfType('lost')).toHaveLength(1)
  })
})

// `clock.block` advances both clocks without firing timers. `clock.sleep` simulates a suspended machine, whose wall
// clock advances while its monotonic clock stands still.
describe('clocks that jump', () => {
  it('if the event loop is blocked past the deadline, the lease is lost and no renewal is sent', async () => {
    const { clock, net, client } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 1_000 })
    const watcher = watchSignal(lease, clock)

    clock.block(5_000)
    await clock.advance(1_000)

    expect(watcher).toMatchObject({ aborts: 1 })
    expect(net.callsOf('renew')).toEqual([])
  })

  it('if a blocked event loop resumes before the deadline, the overdue renewal keeps the lease', async () => {
    const { clock, net, client } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 1_000 })

    clock.block(800) // the renewal is due by 500 ms, and the deadline is at 900 ms
    await clock.advance(5_000)

    expect(lease.held).toBe(true)
    expect(net.callsOf('renew').length).toBeGreaterThan(5)
  })

  it('a lease is lost if the machine sleeps past its deadline, although the monotonic clock stood still', async () => {
    const { clock, net, client } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 30_000 })
    const watcher = watchSignal(lease, clock)

    clock.sleep(60_000)

    expect(lease.held).toBe(false)
    expect(watcher.aborts).toBe(1)
    expect(net.callsOf('renew')).toEqual([])
  })

  it('after machine sleep, the signal aborts within min(250 ms, margin / 2), even if the lease is not read', async () => {
    for (const [marginMs, withinMs] of [
      [3_000, 250],
      [100, 50],
    ] as const) {
      const { clock, client } = createClientFixture()
      const watcher = watchSignal(await client().acquire('k', { ttlMs: 30_000, marginMs }), clock)
      await clock.advance(1_000)

      clock.sleep(60_000)
      await clock.advance(withinMs)

      expect(watcher.aborts, `margin ${marginMs}`).toBe(1)
    }
  })

  it('machine sleep while no lease is held does not delay the timers of later leases', async () => {
    const { clock, client } = createClientFixture()
    const leases = client()
    // This leaves one distant timer, for the end of minHoldMs. Without a lease, the client does not check the clocks.
    const earlierLease = await leases.acquire('lingering', { ttlMs: 60_000, minHoldMs: HOUR_MS })
    await earlierLease.release()
    await clock.advance(1_000)

    clock.sleep(2 * HOUR_MS)

    const renewedLease = await leases.acquire('k', { ttlMs: 1_000 })
    await clock.advance(10_000)
    expect(renewedLease.held).toBe(true)

    const unrenewedWatcher = watchSignal(await leases.acquire('short', MANUAL_RENEWAL), clock)
    await clock.advance(900)
    expect(unrenewedWatcher.aborts).toBe(1)
  })

  it('many short machine sleeps add up towards the deadline', async () => {
    const { clock, client } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 30_000, renew: false })

    // These rounds take 26,260 ms, and the deadline is at 27,000 ms.
    for (let i = 0; i < 26; i++) {
      clock.sleep(1_000)
      await clock.advance(10)
    }
    expect(lease.held).toBe(true)

    clock.sleep(1_000)
    expect(lease.held).toBe(false)
  })

  it('setting the wall clock back does not extend a lease', async () => {
    const { clock, client } = createClientFixture()
    const lease = await client().acquire('k', MANUAL_RENEWAL)

    clock.stepWall(-HOUR_MS)
    await clock.advance(899)
    expect(lease.held).toBe(true)

    await clock.advance(1)
    expect(lease.held).toBe(false)
  })

  it('machine sleep still ends a lease after the wall clock was set back', async () => {
    const { clock, client } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 30_000 })
    clock.stepWall(-HOUR_MS)
    await clock.advance(250) // the client's next check of the clocks notices the step

    clock.sleep(60_000)

    expect(lease.held).toBe(false)
  })

  it('setting the wall clock forward ends a lease early', async () => {
    const { clock, client } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 30_000 })

    clock.stepWall(HOUR_MS)

    expect(lease.held).toBe(false)
    expect(await lease.release()).toEqual({ is: 'lost', reason: 'deadline' })
  })

  it('a margin of 0 does not make the client check the clocks in a busy loop', async () => {
    const { clock, client } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k', { ttlMs: 1_000, marginMs: 0, renew: false })
    let timersSet = 0
    const setTimer = clock.setTimer.bind(clock)
    clock.setTimer = (delayMs, fn) => {
      timersSet++
      return setTimer(delayMs, fn)
    }

    await clock.advance(500)

    expect(lease.held).toBe(true)
    expect(timersSet).toBeLessThan(100)
  })
})

describe('how a lease is lost', () => {
  it('a loss causes one abort and one event, and release, renew and the signal all report it', async () => {
    const { clock, client, eventsOfType } = createClientFixture()
    const lease = await client().acquire('k', MANUAL_RENEWAL)
    const watcher = watchSignal(lease, clock)

    await clock.advance(10_000)

    expect(watcher.aborts).toBe(1)
    expect(eventsOfType('lost')).toEqual([{ type: 'lost', key: 'k', token: lease.token, reason: 'deadline' }])
    expect(await lease.release()).toEqual({ is: 'lost', reason: 'deadline' })
    await expect(lease.renew()).rejects.toBe(watcher.reason)
    expect(lease.signal.reason).toBe(watcher.reason)
  })

  it.each([false, true])('a revoke (force: %s) aborts the signal at the next renewal', async (force) => {
    const { clock, memory, client } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 10_000 })
    const watcher = watchSignal(lease, clock)

    await memory.revoke('k', { force })
    if (force) await memory.acquire({ key: 'k', claim: 'next', holder: 'next', ttlMs: 60_000 })
    await clock.advanceUntil(() => watcher.aborts > 0)

    expect(watcher.reason).toMatchObject({ code: 'LEASE_LOST', reason: 'revoked' })
    expect(clock.monoMs()).toBeLessThan(CLOCK_START_MS + 5_001) // the renewal is due after half the TTL at the latest
  })

  it('after a revoke without force, another client does not get the key until the lease expires', async () => {
    const { clock, memory, client } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 10_000 })
    const watcher = watchSignal(lease, clock)
    await clock.advance(1_000)

    await memory.revoke('k')
    const waiter = track(client().acquire('k', { waitMs: 30_000 }))
    await clock.advanceUntil(() => waiter.state() === 'resolved')

    expect(clock.monoMs()).toBeGreaterThanOrEqual(CLOCK_START_MS + 10_000)
    expect(watcher.reason).toMatchObject({ reason: 'revoked' })
  })

  it('a signal that is first read after the loss is already aborted', async () => {
    const { clock, client } = createClientFixture()
    const lease = await client().acquire('k', MANUAL_RENEWAL)

    await clock.advance(2_000)

    expect(lease.signal.aborted).toBe(true)
    expect(lease.signal.reason).toMatchObject({ reason: 'deadline' })
  })

  it('the abort listener of a lost lease can release it and acquire the key again', async () => {
    const { clock, client, readHolder } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k', MANUAL_RENEWAL)
    let secondAcquire: Promise<unknown> = Promise.resolve()
    lease.signal.addEventListener('abort', () => {
      void lease.release()
      secondAcquire = leases.acquire('k', { waitMs: 0 })
    })

    await clock.advance(900)
    const acquiring = track(secondAcquire)
    await clock.settle()

    // The release has freed the key, although the old lease would only expire at 1,000 ms.
    expect(acquiring.state()).toBe('resolved')
    expect(await readHolder('k')).toBe('process-1')
  })

  it('the abort listener of a lost lease can close the client, which does not wait for that lease', async () => {
    const { clock, client } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k', MANUAL_RENEWAL)
    const closing = track(
      new Promise((resolve) => lease.signal.addEventListener('abort', () => resolve(leases.close()))),
    )

    await clock.advance(900)

    expect(closing.state()).toBe('resolved')
  })
})

describe('a lease that is lost between its grant and the work', () => {
  it.each(['hold', 'tryHold', 'coalesce'] as const)(
    '%s does not start the work under a lost lease, and its error has no outcome',
    async (method) => {
      const { clock, client } = createClientFixture()
      const leases = client(MANUAL_RENEWAL)
      const startedKeys: string[] = []
      const runBlockingWork = (key: string): Promise<unknown> =>
        leases[method as 'hold'](key, () => {
          startedKeys.push(key)
          clock.block(1_000)
        })

      // Both keys are granted together. The work for `a` then blocks the event loop past the deadline of `b`.
      track(runBlockingWork('a'))
      const secondCall = track(runBlockingWork('b'))
      await clock.advance(100)

      expect(startedKeys).toEqual(['a'])
      expect(secondCall.error()).toMatchObject({ code: 'LEASE_LOST', reason: 'deadline' })
      expect(Object(secondCall.error()).outcome).toBeUndefined()
    },
  )

  it('if one key of a list is lost before the work starts, the others are freed despite minHoldMs', async () => {
    const { clock, memory, client, readHolder, sleep } = createClientFixture()
    // The responses for `a` and `c` arrive together at 500 ms, as in a batch, and only then are `b` and `d` requested.
    // The first work blocks until 1,100 ms, which is after the deadline of `c` (900 ms) but not of `d` (1,400 ms).
    const batchDelay = sleep(500)
    const leases = client({
      ...MANUAL_RENEWAL,
      store: { ...memory, acquire: (request) => memory.acquire(request).finally(() => batchDelay) },
    })
    let runs = 0

    track(leases.hold(['a', 'b'], () => clock.block(600)))
    const secondHold = track(leases.hold(['c', 'd'], { minHoldMs: 60_000 }, () => runs++))
    await clock.advanceUntil(() => secondHold.state() !== 'waiting')

    expect(secondHold.error()).toMatchObject({ code: 'LEASE_LOST', key: 'c' })
    expect(runs).toBe(0)
    expect(await readHolder('d')).toBeUndefined()
  })
})
