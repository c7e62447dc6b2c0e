// A caller's signal ends its wait and is forwarded to `lease.signal`. A client adds one listener to it at most (G9).
import { getEventListeners } from 'node:events'
import { describe, expect, it } from 'vitest'
import { createClientFixture, track, watchSignal } from './fixture.js'

describe('a signal of the caller', () => {
  it('a signal that is already aborted rejects the call with its reason, and nothing is sent', async () => {
    const { net, client } = createClientFixture()
    const leases = client()
    const why = new Error('not today')
    const options = { signal: AbortSignal.abort(why) }
    await expect(leases.acquire('k', options)).rejects.toBe(why)
    await expect(leases.tryAcquire('k', options)).rejects.toBe(why)
    await expect(leases.hold('k', options, () => 1)).rejects.toBe(why)
    await expect(leases.tryHold('k', options, () => 1)).rejects.toBe(why)
    await expect(leases.coalesce('k', options, () => 1)).rejects.toBe(why)
    const grant = { key: 'k', token: 1, claim: 'c', holder: 'h' }
    await expect(leases.adopt(grant, options)).rejects.toBe(why)
    expect(net.calls).toEqual([])
  })

  it('a signal ends an endless wait', async () => {
    const { clock, client } = createClientFixture()
    await client().acquire('k')
    const controller = new AbortController()
    const waiting = track(client().acquire('k', { waitMs: Number.POSITIVE_INFINITY, signal: controller.signal }))
    await clock.advance(3_600_000)
    expect(waiting.state()).toBe('waiting')
    const why = new Error('enough')
    controller.abort(why)
    await clock.settle()
    expect(waiting.error()).toBe(why)
  })

  it('a signal is forwarded to the lease, which stays held until it is released', async () => {
    const { clock, client, readHolder: holder } = createClientFixture()
    const controller = new AbortController()
    const lease = await client().acquire('k', { signal: controller.signal })
    const seen = watchSignal(lease, clock)
    const why = new Error('stop')
    controller.abort(why)
    expect(seen).toMatchObject({ aborts: 1, reason: why })
    await clock.advance(60_000)
    expect([lease.held, await holder('k')]).toEqual([true, 'process-1'])
    expect(await lease.release()).toEqual({ is: 'released' })
    expect(seen.aborts).toBe(1)
  })

  it('a signal that aborts during adopt reaches the adopted lease', async () => {
    const { clock, net, client } = createClientFixture()
    const { grant } = await client().acquire('k', { renew: false })
    const controller = new AbortController()
    net.next('renew', { delayAfterMs: 100 })
    const adopting = track(client().adopt(grant, { signal: controller.signal }))
    await clock.advance(50)
    controller.abort(new Error('stop'))
    await clock.advance(50)
    expect(adopting.value().signal.aborted).toBe(true)
  })

  it('1,000 waiters and holders add one listener to a signal, and remove it at the end', async () => {
    const { clock, client } = createClientFixture()
    const controller = new AbortController()
    const { signal } = controller
    const leases = client()
    const held = await Promise.all([1, 2, 3].map((n) => leases.acquire(`held-${n}`, { signal })))
    const first = await leases.acquire('k', { signal })
    const waiting = Array.from({ length: 1_000 }, () => leases.acquire('k', { signal, waitMs: 1_000 }).catch(() => {}))
    expect(getEventListeners(signal, 'abort')).toHaveLength(1)
    await clock.advance(2_000)
    await Promise.all(waiting)
    expect(getEventListeners(signal, 'abort')).toHaveLength(1)
    for (const lease of [first, ...held]) await lease.release()
    expect(getEventListeners(signal, 'abort')).toHaveLength(0)
  })

  it('a shared signal ends all waits without another request or an orphaned lease', async () => {
    const { clock, memory, net, client } = createClientFixture()
    await memory.acquire({ key: 'k', claim: 'elsewhere', holder: 'elsewhere', ttlMs: 5_000 })
    const controller = new AbortController()
    const { signal } = controller
    const leases = client()
    const waiting = Array.from({ length: 1_000 }, () => track(leases.acquire('k', { signal, waitMs: 60_000 })))
    await clock.advance(1_500)
    const asked = net.callsOf('acquire').length
    const why = new Error('shutdown')
    controller.abort(why)
    await clock.settle()
    expect(waiting.every(({ state: is, error }) => is() === 'rejected' && error() === why)).toBe(true)
    await clock.advance(60_000)
    expect(net.callsOf('acquire')).toHaveLength(asked)
    expect((await memory.inspect('k'))?.changes).toBe(1)
    expect(getEventListeners(signal, 'abort')).toHaveLength(0)
    expect(clock.keepsAlive).toBe(false)
  })

  it('a holder that releases on a shared signal does not hand over to an aborted waiter', async () => {
    const { clock, memory, client, readHolder: holder } = createClientFixture()
    const controller = new AbortController()
    const { signal } = controller
    const leases = client()
    const lease = await leases.acquire('k', { signal })
    lease.signal.addEventListener('abort', () => void lease.release())
    const waiting = [1, 2, 3].map(() => track(leases.acquire('k', { signal })))
    controller.abort(new Error('shutdown'))
    await clock.settle()
    expect(waiting.map(({ state: is }) => is())).toEqual(['rejected', 'rejected', 'rejected'])
    expect(await holder('k')).toBeUndefined()
    expect((await memory.inspect('k'))?.changes).toBe(1)
  })
})
