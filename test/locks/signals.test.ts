// A caller's abort signal ends its wait, and is forwarded to `lease.signal`. A client adds at most one listener to the
// signal, however many calls share it (guarantee G9 in docs/guarantees.md).
import { getEventListeners } from 'node:events'
import { describe, expect, it } from 'vitest'
import { createClientFixture, track, watchSignal } from './fixture.js'

describe("the caller's abort signal", () => {
  it('a signal that is already aborted rejects the call with its reason, and nothing is sent', async () => {
    const { net, client } = createClientFixture()
    const leases = client()
    const abortReason = new Error('not today')
    const options = { signal: AbortSignal.abort(abortReason) }

    await expect(leases.acquire('k', options)).rejects.toBe(abortReason)
    await expect(leases.tryAcquire('k', options)).rejects.toBe(abortReason)
    await expect(leases.hold('k', options, () => 1)).rejects.toBe(abortReason)
    await expect(leases.tryHold('k', options, () => 1)).rejects.toBe(abortReason)
    await expect(leases.coalesce('k', options, () => 1)).rejects.toBe(abortReason)
    const grant = { key: 'k', token: 1, claim: 'c', holder: 'h' }
    await expect(leases.adopt(grant, options)).rejects.toBe(abortReason)

    expect(net.calls).toEqual([])
  })

  it("an abort ends a wait without a time limit, with the signal's reason", async () => {
    const { clock, client } = createClientFixture()
    await client().acquire('k')
    const controller = new AbortController()
    const waiter = track(client().acquire('k', { waitMs: Number.POSITIVE_INFINITY, signal: controller.signal }))
    await clock.advance(3_600_000)
    expect(waiter.state()).toBe('waiting')

    const abortReason = new Error('enough')
    controller.abort(abortReason)
    await clock.settle()

    expect(waiter.error()).toBe(abortReason)
  })

  it('an abort is forwarded to lease.signal, and the lease stays held until it is released', async () => {
    const { clock, client, readHolder } = createClientFixture()
    const controller = new AbortController()
    const lease = await client().acquire('k', { signal: controller.signal })
    const leaseSignal = watchSignal(lease, clock)

    const abortReason = new Error('stop')
    controller.abort(abortReason)
    expect(leaseSignal).toMatchObject({ aborts: 1, reason: abortReason })

    await clock.advance(60_000)
    expect(lease.held).toBe(true)
    expect(await readHolder('k')).toBe('process-1')

    expect(await lease.release()).toEqual({ is: 'released' })
    expect(leaseSignal.aborts).toBe(1)
  })

  it('an abort during adopt is forwarded to the adopted lease', async () => {
    const { clock, net, client } = createClientFixture()
    const { grant } = await client().acquire('k', { renew: false })
    const controller = new AbortController()
    net.next('renew', { delayAfterMs: 100 }) // `adopt` renews the lease

    const adopting = track(client().adopt(grant, { signal: controller.signal }))
    await clock.advance(50)
    controller.abort(new Error('stop'))
    await clock.advance(50)

    expect(adopting.value().signal.aborted).toBe(true)
  })

  it('1,000 waiters and four holders share one listener on a signal, which is removed after the last', async () => {
    const { clock, client } = createClientFixture()
    const controller = new AbortController()
    const { signal } = controller
    const leases = client()

    const otherLeases = await Promise.all([1, 2, 3].map((n) => leases.acquire(`held-${n}`, { signal })))
    const blockingLease = await leases.acquire('k', { signal })
    const waiters = Array.from({ length: 1_000 }, () => leases.acquire('k', { signal, waitMs: 1_000 }).catch(() => {}))
    expect(getEventListeners(signal, 'abort')).toHaveLength(1)

    // The waiters time out, but the holders still need the listener.
    await clock.advance(2_000)
    await Promise.all(waiters)
    expect(getEventListeners(signal, 'abort')).toHaveLength(1)

    for (const lease of [blockingLease, ...otherLeases]) await lease.release()
    expect(getEventListeners(signal, 'abort')).toHaveLength(0)
  })

  it('aborting a shared signal ends all waits without another acquire request or an orphaned lease', async () => {
    const { clock, memory, net, client } = createClientFixture()
    await memory.acquire({ key: 'k', claim: 'elsewhere', holder: 'elsewhere', ttlMs: 5_000 })
    const controller = new AbortController()
    const { signal } = controller
    const leases = client()
    const waiters = Array.from({ length: 1_000 }, () => track(leases.acquire('k', { signal, waitMs: 60_000 })))
    await clock.advance(1_500)
    const acquiresBeforeAbort = net.callsOf('acquire').length

    const abortReason = new Error('shutdown')
    controller.abort(abortReason)
    await clock.settle()
    expect(waiters.every(({ state, error }) => state() === 'rejected' && error() === abortReason)).toBe(true)

    await clock.advance(60_000)
    expect(net.callsOf('acquire')).toHaveLength(acquiresBeforeAbort)
    expect((await memory.inspect('k'))?.changes).toBe(1) // the key never had a second holder
    expect(getEventListeners(signal, 'abort')).toHaveLength(0)
    expect(clock.keepsAlive).toBe(false)
  })

  it('a holder that releases when a shared signal aborts does not hand the key to an aborted waiter', async () => {
    const { clock, memory, client, readHolder } = createClientFixture()
    const controller = new AbortController()
    const { signal } = controller
    const leases = client()
    const lease = await leases.acquire('k', { signal })
    lease.signal.addEventListener('abort', () => void lease.release())
    const waiters = [1, 2, 3].map(() => track(leases.acquire('k', { signal })))

    controller.abort(new Error('shutdown'))
    await clock.settle()

    expect(waiters.map(({ state }) => state())).toEqual(['rejected', 'rejected', 'rejected'])
    expect(await readHolder('k')).toBeUndefined()
    expect((await memory.inspect('k'))?.changes).toBe(1) // the key never had a second holder
  })
})
