// `minHoldMs` keeps a key taken for exactly that long, even if the work ends and the process exits earlier.
import { describe, expect, it } from 'vitest'
import type { LeaseStore } from '../../src/index.js'
import { createClientFixture, track } from './fixture.js'

describe('minHoldMs', () => {
  it.each([
    ['shorter than the ttl', 30_000, 3_000],
    ['longer than the ttl', 1_000, 60_000],
  ])('%s: the key is free when the time is over, though the process has ended', async (_, ttlMs, minHoldMs) => {
    const { clock, net, client, readHolder: holder } = createClientFixture()
    const leases = client()
    const ran = track(leases.tryHold('nightly', { ttlMs, minHoldMs }, () => 42))
    await clock.settle()
    expect(ran.value()).toEqual({ held: true, value: 42 })
    await leases.close()
    expect(clock.keepsAlive).toBe(false)
    const sent = net.calls.length
    await clock.advance(minHoldMs - 1)
    expect(await holder('nightly')).toBe('process-1')
    await clock.advance(1)
    expect(await holder('nightly')).toBeUndefined()
    await clock.advance(60_000)
    expect(net.calls).toHaveLength(sent)
  })

  it('a release after minHoldMs is an ordinary release', async () => {
    const { clock, net, client, readHolder: holder } = createClientFixture()
    const lease = await client().acquire('k', { minHoldMs: 1_000 })
    await clock.advance(1_000)
    await lease.release()
    expect(await holder('k')).toBeUndefined()
    expect(net.callsOf('renew')).toEqual([])
  })

  it('minHoldMs also keeps out waiters of the same client', async () => {
    const { clock, client } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k', { minHoldMs: 3_000 })
    const next = track(leases.acquire('k'))
    await lease.release()
    await clock.advance(2_999)
    expect(next.state()).toBe('waiting')
    await clock.advance(1)
    expect(next.state()).toBe('resolved')
  })

  it('a waiter of another process gets the key when minHoldMs ends, before its next poll', async () => {
    const { clock, client } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k', { minHoldMs: 400 })
    const next = track(client().acquire('k'))
    await clock.advance(100)
    await lease.release()
    await leases.close()
    await clock.advance(299)
    expect(next.state()).toBe('waiting')
    await clock.advance(1)
    expect(next.state()).toBe('resolved')
  })

  it('release waits for the last renewal, which is retried if the store fails', async () => {
    const { clock, memory, net, client, eventsOfType: eventsOf } = createClientFixture()
    const lease = await client().acquire('k', { minHoldMs: 60_000 })
    net.next('renew', { dropBefore: 'error' })
    net.next('renew', { dropAfter: 'error' })
    net.next('renew', { delayAfterMs: 50 })
    const released = track(lease.release())
    await clock.settle()
    expect(released.state()).toBe('waiting')
    await clock.advance(200)
    expect(released.value()).toEqual({ is: 'released' })
    expect(net.callsOf('renew')).toHaveLength(3)
    expect(eventsOf('renewal-failed')).toHaveLength(2)
    expect(eventsOf('released')).toHaveLength(1)
    const { remainingMs = 0 } = (await memory.inspect('k')) ?? {}
    expect(Math.abs(remainingMs - 59_800)).toBeLessThanOrEqual(50)
  })

  it('release reports an unanswered last renewal, and close waits for it', async () => {
    const { clock, memory, net, client, eventsOfType: eventsOf } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k', { minHoldMs: 60_000, callTimeoutMs: 500 })
    net.always('renew', { dropBefore: true })
    const released = track(lease.release())
    await clock.advance(499)
    expect(released.state()).toBe('waiting')
    await clock.advance(1)
    expect(released.value()).toMatchObject({ is: 'unknown', cause: { code: 'STORE_ERROR' } })
    expect(eventsOf('release-failed')).toHaveLength(1)
    const closing = track(leases.close())
    await clock.advance(3_000)
    expect(closing.state()).toBe('waiting')
    net.heal()
    await clock.advance(3_000)
    expect(closing.state()).toBe('resolved')
    expect((await memory.inspect('k'))?.remainingMs).toBeCloseTo(61_000 - clock.monoMs(), -1)
  })

  it('the last renewal is retried only until the lease expires', async () => {
    const { clock, net, client } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 2_000, minHoldMs: 60_000 })
    net.always('any', { dropBefore: true })
    void lease.release()
    await clock.advance(2_000)
    const asked = net.calls.length
    expect(asked).toBeGreaterThan(3)
    await clock.advance(60_000)
    expect(net.calls).toHaveLength(asked)
    expect(clock.keepsAlive).toBe(false)
  })

  it('the last renewal is not retried after close', async () => {
    const { clock, net, client } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k', { minHoldMs: 60_000 })
    net.always('any', { dropBefore: true })
    void lease.release()
    await clock.advanceUntil(leases.close({ drainMs: 1_000 }))
    const asked = net.calls.length
    await clock.advance(60_000)
    expect(net.calls).toHaveLength(asked)
    expect(clock.keepsAlive).toBe(false)
  })

  it('a renewal in flight cannot extend the lease beyond minHoldMs', async () => {
    const { clock, net, client, readHolder: holder } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k', { ttlMs: 30_000, minHoldMs: 3_000 })
    net.next('renew', { delayBeforeMs: 200 })
    const renewed = lease.renew().catch(() => {})
    await clock.advance(100)
    const released = track(lease.release())
    await clock.advance(200)
    await renewed
    expect(released.value()).toEqual({ is: 'released' })
    await leases.close()
    await clock.advance(2_700)
    expect(await holder('k')).toBeUndefined()
  })

  it('hold reports a loss that the last renewal reveals (G10)', async () => {
    const { clock, memory, client } = createClientFixture()
    const held = track(client().hold('k', { minHoldMs: 60_000 }, () => memory.revoke('k', { force: true })))
    await clock.settle()
    expect(held.error()).toMatchObject({ code: 'LEASE_LOST', outcome: { is: 'returned' } })
  })

  it('a revoked lease is released at once despite minHoldMs', async () => {
    const { memory, client, readHolder: holder } = createClientFixture()
    const lease = await client().acquire('k', { minHoldMs: 60_000 })
    await memory.revoke('k')
    expect(await lease.release()).toEqual({ is: 'released' })
    expect(await holder('k')).toBeUndefined()
  })

  it('on a store without last renewals, a live process frees the key on time', async () => {
    const { clock, memory, client, readHolder: holder } = createClientFixture()
    const older: LeaseStore = {
      ...memory,
      renew: (leases, call) =>
        memory.renew(
          leases.map(({ last: _, ...lease }) => lease),
          call,
        ),
    }
    const lease = await client({ store: older }).acquire('k', { ttlMs: 30_000, minHoldMs: 3_000 })
    await lease.release()
    await clock.advance(2_999)
    expect(await holder('k')).toBe('process-1')
    await clock.advance(1)
    expect(await holder('k')).toBeUndefined()
  })
})

it('the key is free after minHoldMs, although a restart of the store has extended the lease', async () => {
  const { clock, memory, client, readHolder: holder } = createClientFixture()
  const hour = 3_600_000
  const { key, claim } = await clock.advanceUntil(client().hold('k', { minHoldMs: 23 * hour }, ({ grant }) => grant))
  await clock.advance(12 * hour)
  await memory.renew([{ key, claim, ttlMs: 23 * hour }])
  await clock.advance(12 * hour)
  expect(await holder('k')).toBeUndefined()
})
