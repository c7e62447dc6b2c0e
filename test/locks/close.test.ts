// `close` aborts the work, renews its leases until it has finished, and then releases them. If work is still running
// after `drainMs`, its lease is left to expire (G12). An idle client does not keep the process alive (G9).
import { describe, expect, it } from 'vitest'
import { ClosedError, DrainTimeoutError, type Lease, StoreError } from '../../src/index.js'
import { createClientFixture, createGate, track, watchSignal } from './fixture.js'

describe('close', () => {
  it('a client closes its store once however often close is called, and never with closeStore: false', async () => {
    const { memory, client } = createClientFixture()
    let storeCloses = 0
    const store = {
      ...memory,
      close: async () => {
        storeCloses++
      },
    }
    const leases = client({ store, closeStore: true })

    await Promise.all([leases.close(), leases.close(), leases[Symbol.asyncDispose]()])
    expect(storeCloses).toBe(1)

    await client({ store, closeStore: false }).close()
    expect(storeCloses).toBe(1)
  })

  it('close rejects waiting callers and later calls with ClosedError', async () => {
    const { clock, net, client } = createClientFixture()
    const otherLease = await client().acquire('k')
    const leases = client()
    const waiters = [1, 2, 3].map(() => track(leases.acquire('k')))
    await clock.advance(100)

    await clock.advanceUntil(leases.close())
    for (const { error } of waiters) expect(error()).toBeInstanceOf(ClosedError)

    const acquiresBefore = net.callsOf('acquire').length
    await expect(leases.acquire('k')).rejects.toBeInstanceOf(ClosedError)
    await expect(leases.tryAcquire('k')).rejects.toBeInstanceOf(ClosedError)
    await expect(leases.hold('k', () => 1)).rejects.toBeInstanceOf(ClosedError)
    await expect(leases.coalesce('k', () => 1)).rejects.toBeInstanceOf(ClosedError)
    await expect(leases.adopt(otherLease.grant)).rejects.toBeInstanceOf(ClosedError)
    expect(net.callsOf('acquire')).toHaveLength(acquiresBefore)
  })

  it('after close, a failing withdrawal is sent at most once more, and is then reported as failed', async () => {
    const { clock, net, client, eventsOfType } = createClientFixture()
    const leases = client()
    // After a failed release, the client keeps trying to withdraw the claim.
    await leases.acquire('k').then((lease) => {
      net.always('any', { dropBefore: 'error' })
      return lease.release()
    })

    await clock.advanceUntil(leases.close({ drainMs: 1_000 }))
    const callsAtClose = net.calls.length
    await clock.advance(60_000)

    expect(net.calls.length).toBeLessThanOrEqual(callsAtClose + 1) // the retry that was already scheduled
    expect(eventsOfType('withdrawal-failed')).toHaveLength(1)
  })

  it.each([
    ['released', {}],
    ['kept locked for minHoldMs', { minHoldMs: 20_000 }],
  ])('close resolves immediately if the pool was closed first and a lease cannot be %s', async (_, options) => {
    const { clock, memory, client } = createClientFixture()
    let isPoolOpen = true
    const throughPool = <Result>(query: () => Promise<Result>) =>
      isPoolOpen ? query() : Promise.reject(new StoreError('the pool has ended', { outcome: 'none', permanent: true }))
    const leases = client({
      store: {
        ...memory,
        renew: (requests) => throughPool(() => memory.renew(requests)),
        release: (grant) => throughPool(() => memory.release(grant)),
        withdraw: (key, claim) => throughPool(() => memory.withdraw(key, claim)),
      },
    })
    const workUntilAborted = ({ signal }: Lease) =>
      new Promise<void>((resolve) => signal.addEventListener('abort', () => resolve()))
    const holding = track(leases.hold('k', options, workUntilAborted))
    await clock.settle()

    isPoolOpen = false
    const closing = track(leases.close())
    await clock.advance(100)

    expect(holding.state()).toBe('resolved')
    expect(closing.state()).toBe('resolved')
  })

  it('close aborts the work, renews its lease until it has finished, and then releases', async () => {
    const { clock, net, client, readHolder } = createClientFixture()
    const leases = client()
    const workGate = createGate()
    let abortReason: unknown
    const holding = track(
      leases.hold('k', { ttlMs: 1_000 }, async (lease) => {
        await new Promise((resolve) => lease.signal.addEventListener('abort', resolve))
        abortReason = lease.signal.reason
        await workGate.promise
        return lease.held
      }),
    )
    await clock.advance(100)

    // The work takes three TTLs to stop.
    const closing = track(leases.close())
    await clock.advance(3_000)
    expect(abortReason).toMatchObject({ code: 'LEASE_LOST', reason: 'closing' })
    expect(closing.state()).toBe('waiting')
    expect(await readHolder('k')).toBe('process-1')
    expect(net.callsOf('renew').length).toBeGreaterThan(4)

    workGate.open()
    await clock.settle()
    expect(holding.value()).toBe(true)
    expect(closing.state()).toBe('resolved')
    expect(await readHolder('k')).toBeUndefined()
    expect(clock.keepsAlive).toBe(false)
  })

  it('after drainMs, close rejects with the keys that are still held, and leaves their leases to expire', async () => {
    const { clock, memory, net, client } = createClientFixture()
    const leases = client({ drainMs: 2_000, prefix: 'p/' })
    const stuckLease = await leases.acquire('stuck', { ttlMs: 1_000 })
    const stuckWatcher = watchSignal(stuckLease, clock)
    const cooperativeLease = await leases.acquire('good', { ttlMs: 1_000 })
    cooperativeLease.signal.addEventListener('abort', () => void cooperativeLease.release())

    const closing = track(leases.close())
    await clock.advance(2_000)
    expect(closing.error()).toBeInstanceOf(DrainTimeoutError)
    expect(closing.error()).toMatchObject({ code: 'DRAIN_TIMEOUT', keys: ['stuck'] })
    expect((closing.error() as Error).message).toContain('"stuck"')
    expect(stuckWatcher).toMatchObject({ aborts: 1, reason: { reason: 'closing' } })
    expect(stuckLease.held).toBe(false)
    expect(stuckLease.remainingMs).toBe(0)

    // The store keeps the key locked until the lease expires.
    const recordAtTimeout = await memory.inspect('p/stuck')
    expect(recordAtTimeout?.state).toBe('held')
    await clock.advance(recordAtTimeout?.remainingMs ?? 0)
    expect((await memory.inspect('p/stuck'))?.state).toBe('free')
    expect(net.callsOf('release').map(({ request }) => request.key)).toEqual(['p/good'])

    expect(await stuckLease.release()).toEqual({ is: 'lost', reason: 'closing' })
    await clock.advance(10_000)
    expect(net.callsOf('withdraw')).toEqual([])
  })

  it('a lease that outlasts drainMs is not withdrawn, even if it has a renewal in flight', async () => {
    const { clock, net, client } = createClientFixture()
    const leases = client({ drainMs: 2_000 })
    const stuckLease = await leases.acquire('stuck', { ttlMs: 5_000 })
    net.hang('renew')
    const renewing = track(stuckLease.renew())

    const closing = track(leases.close())
    await clock.advance(2_000)
    expect(closing.error()).toBeInstanceOf(DrainTimeoutError)
    expect(renewing.state()).toBe('rejected')

    await stuckLease.release()
    await clock.advance(20_000)
    expect(net.callsOf('withdraw')).toEqual([])
  })

  it("the drainMs option of close is validated, and overrides the client's", async () => {
    const { clock, client } = createClientFixture()
    const leases = client({ drainMs: 100_000 })
    await leases.acquire('k')

    await expect(leases.close({ drainMs: -1 })).rejects.toMatchObject({ option: 'drainMs', value: -1 })
    await expect(leases.close(5_000 as never)).rejects.toMatchObject({ code: 'INVALID_ARGUMENT' })

    const closing = track(leases.close({ drainMs: 0 }))
    await clock.advance(1)
    expect(closing.error()).toBeInstanceOf(DrainTimeoutError)
  })

  it('close waits during drainMs for a release that hangs, and then resolves', async () => {
    const { clock, net, client } = createClientFixture()
    const leases = client({ drainMs: 1_000 })
    const lease = await leases.acquire('k', { ttlMs: 30_000 })
    net.hang('release')
    void lease.release()

    const closing = track(leases.close())
    await clock.advance(999)
    expect(closing.state()).toBe('waiting')

    // The holder has called release, so its work has finished and there is no DrainTimeoutError.
    await clock.advance(2_001)
    expect(closing.state()).toBe('resolved')
  })

  it('close waits until a failing withdrawal succeeds', async () => {
    const { clock, net, client } = createClientFixture()
    const leases = client({ drainMs: 3_000 })
    // This request is still in flight at close, so its claim has to be withdrawn.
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

  it('close stops waiting for a failing withdrawal after drainMs', async () => {
    const { clock, net, client } = createClientFixture()
    const leases = client({ drainMs: 3_000 })
    net.hang('acquire')
    void leases.acquire('k').catch(() => {})
    await clock.settle()
    net.always('withdraw', { fail: new Error('down') })

    const closing = track(leases.close())
    await clock.advance(2_999)
    expect(closing.state()).toBe('waiting')

    await clock.advance(1)
    expect(closing.state()).toBe('resolved')
  })

  it('close resolves even if closing the store hangs or throws', async () => {
    const { clock, net, client } = createClientFixture()
    const hangingClient = client({
      store: { ...net, close: () => new Promise(() => {}) },
      closeStore: true,
      drainMs: 1_000,
    })
    const closing = track(hangingClient.close())
    await clock.advance(3_000) // drainMs, plus a grace period of 2 s for the store
    expect(closing.state()).toBe('resolved')

    const throwingClient = client({
      store: {
        ...net,
        close: () => {
          throw new Error('cannot')
        },
      },
      closeStore: true,
    })
    await expect(throwingClient.close()).resolves.toBeUndefined()
  })

  it('if the client closes during adopt, adopt rejects and the lease is not renewed again', async () => {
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

// A client that holds a lease checks the clocks every 250 ms. That timer can fire once more after the last release.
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

  it('10,000 short holds with a TTL of an hour leave no timers', async () => {
    const { clock, client } = createClientFixture({ enforcesTimeouts: false })
    const leases = client()

    for (let i = 0; i < 10_000; i++) await leases.hold(`k${i % 100}`, { ttlMs: 3_600_000 }, () => i)

    expect(clock.pending).toBeLessThanOrEqual(1)
    expect(clock.keepsAlive).toBe(false)
    await clock.advance(250)
    expect(clock.pending).toBe(0)
  })

  it('1,000 held leases share one timer', async () => {
    const { clock, client } = createClientFixture({ enforcesTimeouts: false })
    const leases = client()

    for (let i = 0; i < 1_000; i++) await leases.acquire(`k${i}`)

    expect(clock.pending).toBe(1)
  })

  it('a waiting acquire keeps the process alive until it gets the key', async () => {
    const { clock, memory, client } = createClientFixture()
    await memory.acquire({ key: 'k', claim: 'c', holder: 'other', ttlMs: 2_000 })

    const acquiring = track(client().acquire('k', { waitMs: Number.POSITIVE_INFINITY }))
    while (acquiring.state() === 'waiting') {
      expect(clock.keepsAlive).toBe(true)
      await clock.advance(100)
    }

    await acquiring.value().release()
    expect(clock.keepsAlive).toBe(false)
  })
})
