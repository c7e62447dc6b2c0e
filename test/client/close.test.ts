// `close` aborts the work, renews until the work has ended, and then releases. Leases of overdue work are left to their
// ttl (G12). An idle client does not keep the process alive (G9).
import { describe, expect, it } from 'vitest'
import { ClosedError, DrainTimeoutError, type Lease, StoreError } from '../../src/index.js'
import { createClientFixture, createGate, track, watchSignal } from './fixture.js'

describe('close', () => {
  it('closing an idle client closes its store once, however often close is called', async () => {
    const { memory, client } = createClientFixture()
    let closes = 0
    const store = {
      ...memory,
      close: async () => {
        closes++
      },
    }
    const leases = client({ store, closeStore: true })
    await Promise.all([leases.close(), leases.close(), leases[Symbol.asyncDispose]()])
    expect(closes).toBe(1)
    await client({ store, closeStore: false }).close()
    expect(closes).toBe(1)
  })

  it('close rejects waiting callers and later calls', async () => {
    const { clock, net, client } = createClientFixture()
    const other = await client().acquire('k')
    const leases = client()
    const waiting = [1, 2, 3].map(() => track(leases.acquire('k')))
    await clock.advance(100)
    await clock.advanceUntil(leases.close())
    for (const { error } of waiting) expect(error()).toBeInstanceOf(ClosedError)
    const asked = net.callsOf('acquire').length
    await expect(leases.acquire('k')).rejects.toBeInstanceOf(ClosedError)
    await expect(leases.tryAcquire('k')).rejects.toBeInstanceOf(ClosedError)
    await expect(leases.hold('k', () => 1)).rejects.toBeInstanceOf(ClosedError)
    await expect(leases.coalesce('k', () => 1)).rejects.toBeInstanceOf(ClosedError)
    await expect(leases.adopt(other.grant)).rejects.toBeInstanceOf(ClosedError)
    expect(net.callsOf('acquire')).toHaveLength(asked)
  })

  it('a closed client sends nothing', async () => {
    const { clock, net, client, eventsOfType: eventsOf } = createClientFixture()
    const leases = client()
    await leases.acquire('k').then((lease) => {
      net.always('any', { dropBefore: 'error' })
      return lease.release()
    })
    await clock.advanceUntil(leases.close({ drainMs: 1_000 }))
    const sent = net.calls.length
    await clock.advance(60_000)
    expect(net.calls.length).toBeLessThanOrEqual(sent + 1)
    expect(eventsOf('withdrawal-failed')).toHaveLength(1)
  })

  it.each([
    ['released', {}],
    ['kept taken by minHoldMs', { minHoldMs: 20_000 }],
  ])('close ends at once if the pool was closed first and a lease cannot be %s', async (_, options) => {
    const { clock, memory, client } = createClientFixture()
    let isOpen = true
    const ask = <Answer>(answer: () => Promise<Answer>) =>
      isOpen ? answer() : Promise.reject(new StoreError('the pool has ended', { outcome: 'none', permanent: true }))
    const leases = client({
      store: {
        ...memory,
        renew: (requests) => ask(() => memory.renew(requests)),
        release: (grant) => ask(() => memory.release(grant)),
        withdraw: (key, claim) => ask(() => memory.withdraw(key, claim)),
      },
    })
    const untilStopped = ({ signal }: Lease) =>
      new Promise<void>((resolve) => signal.addEventListener('abort', () => resolve()))
    const held = track(leases.hold('k', options, untilStopped))
    await clock.settle()
    isOpen = false
    const closing = track(leases.close())
    await clock.advance(100)
    expect([held.state(), closing.state()]).toEqual(['resolved', 'resolved'])
  })

  it('close aborts the work, renews until it has ended, then releases', async () => {
    const { clock, net, client, readHolder: holder } = createClientFixture()
    const leases = client()
    const work = createGate()
    let reason: unknown
    const held = track(
      leases.hold('k', { ttlMs: 1_000 }, async (lease) => {
        await new Promise((resolve) => lease.signal.addEventListener('abort', resolve))
        reason = lease.signal.reason
        await work.promise
        return lease.held
      }),
    )
    await clock.advance(100)
    const closing = track(leases.close())
    await clock.advance(3_000)
    expect(reason).toMatchObject({ code: 'LEASE_LOST', reason: 'closing' })
    expect([closing.state(), await holder('k')]).toEqual(['waiting', 'process-1'])
    expect(net.callsOf('renew').length).toBeGreaterThan(4)
    work.open()
    await clock.settle()
    expect(held.value()).toBe(true)
    expect([closing.state(), await holder('k')]).toEqual(['resolved', undefined])
    expect(clock.keepsAlive).toBe(false)
  })

  it('after drainMs, close names the overdue keys and leaves them to their ttl', async () => {
    const { clock, memory, net, client } = createClientFixture()
    const leases = client({ drainMs: 2_000, prefix: 'p/' })
    const stuck = await leases.acquire('stuck', { ttlMs: 1_000 })
    const seen = watchSignal(stuck, clock)
    const good = await leases.acquire('good', { ttlMs: 1_000 })
    good.signal.addEventListener('abort', () => void good.release())
    const closing = track(leases.close())
    await clock.advance(2_000)
    expect(closing.error()).toBeInstanceOf(DrainTimeoutError)
    expect(closing.error()).toMatchObject({ code: 'DRAIN_TIMEOUT', keys: ['stuck'] })
    expect((closing.error() as Error).message).toContain('"stuck"')
    expect(seen).toMatchObject({ aborts: 1, reason: { reason: 'closing' } })
    expect([stuck.held, stuck.remainingMs]).toEqual([false, 0])
    const before = await memory.inspect('p/stuck')
    expect(before?.state).toBe('held')
    await clock.advance(before?.remainingMs ?? 0)
    expect((await memory.inspect('p/stuck'))?.state).toBe('free')
    expect(net.callsOf('release').map(({ request }) => request.key)).toEqual(['p/good'])
    expect(await stuck.release()).toEqual({ is: 'lost', reason: 'closing' })
    await clock.advance(10_000)
    expect(net.callsOf('withdraw')).toEqual([])
  })

  it('an overdue lease is left to its ttl even if it has a request in flight', async () => {
    const { clock, net, client } = createClientFixture()
    const leases = client({ drainMs: 2_000 })
    const stuck = await leases.acquire('stuck', { ttlMs: 5_000 })
    net.hang('renew')
    const renewal = track(stuck.renew())
    const closing = track(leases.close())
    await clock.advance(2_000)
    expect(closing.error()).toBeInstanceOf(DrainTimeoutError)
    expect(renewal.state()).toBe('rejected')
    await stuck.release()
    await clock.advance(20_000)
    expect(net.callsOf('withdraw')).toEqual([])
  })

  it("the drainMs of close overrides the client's, and is checked", async () => {
    const { clock, client } = createClientFixture()
    const leases = client({ drainMs: 100_000 })
    await leases.acquire('k')
    await expect(leases.close({ drainMs: -1 })).rejects.toMatchObject({ option: 'drainMs', value: -1 })
    await expect(leases.close(5_000 as never)).rejects.toMatchObject({ code: 'INVALID_ARGUMENT' })
    const closing = track(leases.close({ drainMs: 0 }))
    await clock.advance(1)
    expect(closing.error()).toBeInstanceOf(DrainTimeoutError)
  })

  it('close waits for a release in flight, up to a limit', async () => {
    const { clock, net, client } = createClientFixture()
    const leases = client({ drainMs: 1_000 })
    const lease = await leases.acquire('k', { ttlMs: 30_000 })
    net.hang('release')
    void lease.release()
    const closing = track(leases.close())
    await clock.advance(999)
    expect(closing.state()).toBe('waiting')
    await clock.advance(2_001)
    expect(closing.state()).toBe('resolved') // the holder released it, so no work is overdue
  })

  it('close waits for withdrawals, at most for drainMs', async () => {
    const { clock, net, client } = createClientFixture()
    const leases = client({ drainMs: 3_000 })
    net.hang('acquire')
    void leases.acquire('k').catch(() => {})
    await clock.settle()
    net.always('withdraw', { fail: new Error('down') })
    const closing = track(leases.close())
    await clock.advance(1_000)
    expect(closing.state()).toBe('waiting')
    net.heal()
    await clock.advance(1_000)
    expect(closing.state()).toBe('resolved')
    expect(net.callsOf('withdraw').at(-1)?.state).toBe('answered')
  })

  it('close ends even if closing the store hangs', async () => {
    const { clock, net, client } = createClientFixture()
    const never = client({ store: { ...net, close: () => new Promise(() => {}) }, closeStore: true, drainMs: 1_000 })
    const closing = track(never.close())
    await clock.advance(3_000)
    expect(closing.state()).toBe('resolved')
    const failing = client({
      store: {
        ...net,
        close: () => {
          throw new Error('cannot')
        },
      },
      closeStore: true,
    })
    await failing.close()
  })

  it('adopt rejects if the client closes meanwhile', async () => {
    const { clock, net, client } = createClientFixture()
    const { grant } = await client().acquire('k', { renew: false })
    const leases = client()
    net.next('renew', { delayAfterMs: 100 })
    const adopting = track(leases.adopt(grant))
    await clock.advance(50)
    void leases.close()
    await clock.advance(50)
    expect(adopting.error()).toBeInstanceOf(ClosedError)
    await clock.advance(60_000)
    expect(net.callsOf('renew')).toHaveLength(1)
  })
})

describe('timers of a client', () => {
  it('an unused client has no timer, and an idle one lets the process exit', async () => {
    const { clock, client } = createClientFixture({ enforcesTimeouts: false })
    const leases = client()
    expect(clock.pending).toBe(0)
    const lease = await leases.acquire('k', { ttlMs: 3_600_000 })
    await clock.advance(0)
    expect(clock.keepsAlive).toBe(true)
    await lease.release()
    expect(clock.keepsAlive).toBe(false)
    await clock.advance(250)
    expect(clock.pending).toBe(0)
  })

  it('10,000 short leases with a ttl of an hour leave no timers', async () => {
    const { clock, client } = createClientFixture({ enforcesTimeouts: false })
    const leases = client()
    for (let i = 0; i < 10_000; i++) await leases.hold(`k${i % 100}`, { ttlMs: 3_600_000 }, () => i)
    expect([clock.pending <= 1, clock.keepsAlive]).toEqual([true, false])
    await clock.advance(250)
    expect(clock.pending).toBe(0)
  })

  it('1,000 held leases share one timer', async () => {
    const { clock, client } = createClientFixture({ enforcesTimeouts: false })
    const leases = client()
    for (let i = 0; i < 1_000; i++) await leases.acquire(`k${i}`)
    expect(clock.pending).toBe(1)
  })

  it('a wait keeps the process alive until it has its answer', async () => {
    const { clock, memory, client } = createClientFixture()
    await memory.acquire({ key: 'k', claim: 'c', holder: 'other', ttlMs: 2_000 })
    const waiting = track(client().acquire('k', { waitMs: Number.POSITIVE_INFINITY }))
    while (waiting.state() === 'waiting') {
      expect(clock.keepsAlive).toBe(true)
      await clock.advance(100)
    }
    await waiting.value().release()
    expect(clock.keepsAlive).toBe(false)
  })
})
