// A lease is fully usable in the same turn of the event loop in which it is granted.
import { describe, expect, it } from 'vitest'
import type { ReleaseOutcome } from '../../src/index.js'
import { createClientFixture, createGate, track, watchSignal } from './fixture.js'

describe('immediately after the grant', () => {
  it("the lease's signal follows the caller's signal (G9)", async () => {
    const { client } = createClientFixture()
    const leases = client()
    const before = new AbortController()
    const lease = await leases.acquire('k', { signal: before.signal })
    before.abort('stop')
    expect([lease.signal.aborted, lease.signal.reason]).toEqual([true, 'stop'])

    const after = new AbortController()
    const { signal } = await leases.acquire('other', { signal: after.signal })
    after.abort('stop')
    expect([signal.aborted, signal.reason]).toEqual([true, 'stop'])
  })

  it('close aborts the signal of a new lease and waits for its release (G12)', async () => {
    const { clock, client } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k')
    const closing = track(leases.close())
    await clock.settle()
    expect([lease.signal.aborted, closing.state()]).toEqual([true, 'waiting'])
    await lease.release()
    await clock.settle()
    expect(closing.state()).toBe('resolved')
  })

  it('close waits for the answer to an immediate release (G12)', async () => {
    const { clock, memory, client } = createClientFixture()
    const answer = createGate<ReleaseOutcome>()
    const leases = client({ store: { ...memory, release: () => answer.promise } })
    const lease = await leases.acquire('k')
    const released = track(lease.release())
    const closing = track(leases.close())
    await clock.settle()
    expect([released.state(), closing.state()]).toEqual(['waiting', 'waiting'])
    answer.open({ is: 'released' })
    await clock.settle()
    expect([released.value(), closing.state()]).toEqual([{ is: 'released' }, 'resolved'])
  })

  it('close does not wait for the minHoldMs of a released lease', async () => {
    const { clock, client } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k', { minHoldMs: 1_000 })
    expect(await lease.release()).toEqual({ is: 'released' })
    const closing = track(leases.close())
    await clock.settle()
    expect(closing.state()).toBe('resolved')
  })

  it('an immediate renewal and release leave no timer behind (G9)', async () => {
    const { clock, client } = createClientFixture()
    const lease = await client().acquire('k')
    const renewed = track(lease.renew())
    const released = track(lease.release())
    await clock.advance(100)
    expect([renewed.state(), released.value()]).not.toContain('waiting')
    expect(clock.keepsAlive).toBe(false)
  })

  it('an immediate release does not stop the clock checks of other leases (G5)', async () => {
    const { clock, client } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k', { ttlMs: 60_000 })
    const seen = watchSignal(lease, clock)
    for (const key of ['a', 'b']) await (await leases.acquire(key)).release()
    await clock.advance(1_000)
    clock.sleep(120_000)
    await clock.advance(300)
    expect(seen.aborts).toBe(1)
  })

  it('release reports the loss if the caller blocked the event loop past the ttl (G5)', async () => {
    const { clock, client } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 1_000 })
    clock.block(2_000)
    expect([lease.held, await lease.release()]).toEqual([false, { is: 'lost', reason: 'deadline' }])
  })
})

it('a lease ends at its deadline even if its holder never reads it (G5)', async () => {
  const { clock, client, eventsOfType: eventsOf } = createClientFixture()
  await client().acquire('k', { ttlMs: 1_000, renew: false })
  await clock.advance(1_000)
  expect(eventsOf('lost')).toMatchObject([{ key: 'k', reason: 'deadline' }])
})
