// A holder stops before its lease expires at the store (G5). Sleep, a blocked event loop and steps of the wall clock
// must not extend its deadline.
import { describe, expect, it } from 'vitest'
import { LeaseLostError } from '../../src/index.js'
import { createClientFixture, track, watchSignal } from './fixture.js'

const manual = { ttlMs: 1_000, marginMs: 100, renew: false }

describe('the deadline', () => {
  it('the deadline is the time of sending plus the ttl minus the margin', async () => {
    const { clock, net, client } = createClientFixture()
    net.next('acquire', { delayAfterMs: 50 })
    const lease = await clock.advanceUntil(client().acquire('k', manual))
    expect(lease.remainingMs).toBe(850)
    const seen = watchSignal(lease, clock)
    const sentMs = net.callsOf('acquire')[0]?.sentMs ?? Number.NaN
    await clock.advance(849)
    expect([lease.held, seen.aborts]).toEqual([true, 0])
    await clock.advance(1)
    expect(seen).toMatchObject({ aborts: 1, atMs: sentMs + 900 })
    expect(seen.reason).toBeInstanceOf(LeaseLostError)
    expect(seen.reason).toMatchObject({ reason: 'deadline', key: 'k', token: lease.token })
    expect([lease.held, lease.remainingMs]).toEqual([false, 0])
    expect(() => lease.assertHeld()).toThrow(seen.reason as Error)
  })

  it('after a lost reply, the deadline counts from the repeated request', async () => {
    const { clock, net, client } = createClientFixture()
    net.next('acquire', { dropAfter: true })
    const lease = await clock.advanceUntil(client().acquire('k', { ...manual, callTimeoutMs: 100 }))
    const [first, second] = net.callsOf('acquire')
    expect(second?.sentMs).toBe((first?.sentMs ?? 0) + 100)
    expect(lease.remainingMs).toBe(900)
    expect(second?.request.claim).toBe(first?.request.claim)
  })

  it('after a renewal, the deadline counts from when that renewal was sent', async () => {
    const { clock, net, client } = createClientFixture()
    const lease = await client().acquire('k', manual)
    await clock.advance(500)
    net.next('renew', { delayAfterMs: 100 })
    await clock.advanceUntil(lease.renew())
    expect(lease.remainingMs).toBe(800)
  })

  it('the deadline uses the smaller of the requested and the granted ttl', async () => {
    const { clock, memory, client } = createClientFixture()
    const granting = (ttlMs: number) =>
      client({
        store: {
          ...memory,
          acquire: async (request) => ({ ...(await memory.acquire(request)), ttlMs }) as never,
          renew: async (leases) => leases.map(() => ({ is: 'renewed' as const, ttlMs })),
        },
      })
    expect((await granting(2_000).acquire('more', manual)).remainingMs).toBe(900)
    const less = await granting(600).acquire('less', manual)
    expect(less.remainingMs).toBe(500)
    await clock.advance(100)
    await less.renew()
    expect(less.remainingMs).toBe(500)
  })

  it('the store keeps others out for the whole margin after the deadline', async () => {
    const { clock, client } = createClientFixture()
    const lease = await client().acquire('k', { ...manual, marginMs: 300 })
    const seen = watchSignal(lease, clock)
    const next = track(client().acquire('k', { waitMs: 5_000 }))
    await clock.advanceUntil(() => next.state() !== 'waiting')
    expect(next.value().token).toBe(lease.token + 1)
    expect(clock.monoMs() - seen.atMs).toBeGreaterThanOrEqual(300)
  })

  it('every getter checks the deadline, even before a timer has fired', async () => {
    const { clock, client } = createClientFixture()
    const leases = client()
    const read = {
      held: (await leases.acquire('held', manual)).signal,
      grantOf: await leases.acquire('a', manual),
      remaining: await leases.acquire('b', manual),
      asserted: await leases.acquire('c', manual),
      signalled: await leases.acquire('d', manual),
      renewed: await leases.acquire('e', manual),
    }
    clock.block(950)
    expect(read.held.aborted).toBe(false) // no timer has fired, and no getter was read
    expect(read.grantOf.held).toBe(false)
    expect(read.remaining.remainingMs).toBe(0)
    expect(() => read.asserted.assertHeld()).toThrow(LeaseLostError)
    expect(read.signalled.signal.aborted).toBe(true)
    await expect(read.renewed.renew()).rejects.toMatchObject({ code: 'LEASE_LOST', reason: 'deadline' })
    await clock.settle()
    expect(read.held.aborted).toBe(true)
  })

  it('a renewal is dropped if the deadline passes before it is sent', async () => {
    const { clock, net, client } = createClientFixture()
    const lease = await client().acquire('k', manual)
    const renewal = track(lease.renew())
    clock.block(950) // in the same turn
    await clock.settle()
    expect(renewal.error()).toMatchObject({ code: 'LEASE_LOST', reason: 'deadline' })
    expect(net.callsOf('renew')).toEqual([])
  })

  it('a lease stays lost even if the store confirms a renewal later', async () => {
    const { clock, net, client, eventsOfType: eventsOf } = createClientFixture({ enforcesTimeouts: false })
    const lease = await client().acquire('k', { ...manual, callTimeoutMs: 2_000 })
    await clock.advance(400)
    net.next('renew', { delayAfterMs: 800 })
    const renewal = track(lease.renew())
    await clock.advance(500)
    expect(lease.held).toBe(false)
    await clock.advance(300)
    expect(lease.held).toBe(false)
    expect(renewal.error()).toMatchObject({ reason: 'deadline' })
    expect(eventsOf('renewed')).toEqual([])
    expect(eventsOf('lost')).toHaveLength(1)
  })
})

describe('clocks that jump', () => {
  it('after a long block of the event loop, the lease is lost before a renewal is sent', async () => {
    const { clock, net, client } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 1_000 })
    const seen = watchSignal(lease, clock)
    clock.block(5_000)
    await clock.advance(1_000)
    expect(seen).toMatchObject({ aborts: 1 })
    expect(net.callsOf('renew')).toEqual([])
  })

  it('after a block that ends before the deadline, the overdue renewal is sent', async () => {
    const { clock, net, client } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 1_000 })
    clock.block(800)
    await clock.advance(5_000)
    expect(lease.held).toBe(true)
    expect(net.callsOf('renew').length).toBeGreaterThan(5)
  })

  it('a lease is lost during sleep although the monotonic clock stood still', async () => {
    const { clock, net, client } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 30_000 })
    const seen = watchSignal(lease, clock)
    clock.sleep(60_000)
    expect(lease.held).toBe(false)
    expect(seen.aborts).toBe(1)
    expect(net.callsOf('renew')).toEqual([])
  })

  it('sleep is noticed within min(250 ms, margin / 2) without reading the lease', async () => {
    for (const [marginMs, withinMs] of [
      [3_000, 250],
      [100, 50],
    ] as const) {
      const { clock, client } = createClientFixture()
      const seen = watchSignal(await client().acquire('k', { ttlMs: 30_000, marginMs }), clock)
      await clock.advance(1_000)
      clock.sleep(60_000)
      await clock.advance(withinMs)
      expect(seen.aborts, `margin ${marginMs}`).toBe(1)
    }
  })

  it('sleep while no lease is held does not delay the timers of the next lease', async () => {
    const { clock, client } = createClientFixture()
    const leases = client()
    // With one distant alarm and no lease, the clocks are not checked.
    const lingering = await leases.acquire('lingering', { ttlMs: 60_000, minHoldMs: 3_600_000 })
    await lingering.release()
    await clock.advance(1_000)
    clock.sleep(7_200_000)
    const lease = await leases.acquire('k', { ttlMs: 1_000 })
    await clock.advance(10_000)
    expect(lease.held).toBe(true) // it was renewed
    const short = watchSignal(await leases.acquire('short', manual), clock)
    await clock.advance(900)
    expect(short.aborts).toBe(1)
  })

  it('short sleeps add up', async () => {
    const { clock, client } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 30_000, renew: false })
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
    const lease = await client().acquire('k', manual)
    clock.stepWall(-3_600_000)
    await clock.advance(899)
    expect(lease.held).toBe(true)
    await clock.advance(1)
    expect(lease.held).toBe(false)
  })

  it('sleep counts in full after the wall clock was set back', async () => {
    const { clock, client } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 30_000 })
    clock.stepWall(-3_600_000)
    await clock.advance(250)
    clock.sleep(60_000)
    expect(lease.held).toBe(false)
  })

  it('setting the wall clock forward ends a lease early', async () => {
    const { clock, client } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 30_000 })
    clock.stepWall(3_600_000)
    expect(lease.held).toBe(false)
    expect(await lease.release()).toEqual({ is: 'lost', reason: 'deadline' })
  })

  it('a margin of 0 does not make the clock checks spin', async () => {
    const { clock, client } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k', { ttlMs: 1_000, marginMs: 0, renew: false })
    let looks = 0
    const setTimer = clock.setTimer.bind(clock)
    clock.setTimer = (delayMs, fn) => {
      looks++
      return setTimer(delayMs, fn)
    }
    await clock.advance(500)
    expect(lease.held).toBe(true)
    expect(looks).toBeLessThan(100)
  })
})

describe('how a lease is lost', () => {
  it('a loss causes one abort and one event, and every getter reports the same error', async () => {
    const { clock, client, eventsOfType: eventsOf } = createClientFixture()
    const lease = await client().acquire('k', manual)
    const seen = watchSignal(lease, clock)
    await clock.advance(10_000)
    expect(seen.aborts).toBe(1)
    expect(eventsOf('lost')).toEqual([{ type: 'lost', key: 'k', token: lease.token, reason: 'deadline' }])
    expect(await lease.release()).toEqual({ is: 'lost', reason: 'deadline' })
    await expect(lease.renew()).rejects.toBe(seen.reason)
    expect(lease.signal.reason).toBe(seen.reason)
  })

  it.each([false, true])('a revoke (force: %s) aborts the signal at the next renewal', async (force) => {
    const { clock, memory, client } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 10_000 })
    const seen = watchSignal(lease, clock)
    await memory.revoke('k', { force })
    if (force) await memory.acquire({ key: 'k', claim: 'next', holder: 'next', ttlMs: 60_000 })
    await clock.advanceUntil(() => seen.aborts > 0)
    expect(seen.reason).toMatchObject({ code: 'LEASE_LOST', reason: 'revoked' })
    expect(clock.monoMs()).toBeLessThan(1_000 + 5_001)
  })

  it('after a revoke without force, others stay out until the lease expires', async () => {
    const { clock, memory, client } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 10_000 })
    const seen = watchSignal(lease, clock)
    await clock.advance(1_000)
    await memory.revoke('k')
    const next = track(client().acquire('k', { waitMs: 30_000 }))
    await clock.advanceUntil(() => next.state() === 'resolved')
    expect(clock.monoMs()).toBeGreaterThanOrEqual(1_000 + 10_000)
    expect(seen.reason).toMatchObject({ reason: 'revoked' })
  })

  it('a signal that is first read after the loss is already aborted', async () => {
    const { clock, client } = createClientFixture()
    const lease = await client().acquire('k', manual)
    await clock.advance(2_000)
    expect(lease.signal.aborted).toBe(true)
    expect(lease.signal.reason).toMatchObject({ reason: 'deadline' })
  })

  it('an abort listener may release, acquire and close', async () => {
    const { clock, client, readHolder: holder } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k', manual)
    let again: Promise<unknown> = Promise.resolve()
    lease.signal.addEventListener('abort', () => {
      void lease.release()
      again = leases.acquire('k', { waitMs: 0 })
    })
    await clock.advance(900)
    const next = track(again)
    await clock.settle()
    // The holder has released it, so the key is free before the expiry.
    expect(next.state()).toBe('resolved')
    expect(await holder('k')).toBe('process-1')
  })
})

describe('a lease that is lost between its grant and the work', () => {
  it.each(['hold', 'tryHold', 'coalesce'] as const)('%s skips the work, and has no outcome', async (method) => {
    const { clock, client } = createClientFixture()
    const leases = client(manual)
    const started: string[] = []
    const call = (key: string): Promise<unknown> =>
      leases[method as 'hold'](key, () => {
        started.push(key)
        clock.block(1_000)
      })
    const [, second] = [track(call('a')), track(call('b'))]
    await clock.advance(100)
    expect(started).toEqual(['a'])
    expect(second.error()).toMatchObject({ code: 'LEASE_LOST', reason: 'deadline' })
    expect(Object(second.error()).outcome).toBeUndefined()
  })

  it('the other keys of a list are freed despite minHoldMs', async () => {
    const { clock, memory, client, readHolder: holder, sleep } = createClientFixture()
    // The replies for the first keys arrive together, as in a batch. The second keys thus have a later deadline.
    const batch = sleep(500)
    const leases = client({
      ...manual,
      store: { ...memory, acquire: (request) => memory.acquire(request).finally(() => batch) },
    })
    let runs = 0
    track(leases.hold(['a', 'b'], () => clock.block(600)))
    const second = track(leases.hold(['c', 'd'], { minHoldMs: 60_000 }, () => runs++))
    await clock.advanceUntil(() => second.state() !== 'waiting')
    expect(second.error()).toMatchObject({ code: 'LEASE_LOST', key: 'c' })
    expect([runs, await holder('d')]).toEqual([0, undefined])
  })
})
