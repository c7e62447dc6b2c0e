// `minHoldMs` keeps a key locked for exactly that long, even if the work finishes and the process exits earlier.
// Instead of a release, the client sends a "last renewal", which moves the expiry to the end of `minHoldMs`.
import { describe, expect, it } from 'vitest'
import type { LeaseStore } from '../../src/index.js'
import { CLOCK_START_MS, createClientFixture, track } from './fixture.js'

const HOUR_MS = 3_600_000

describe('minHoldMs', () => {
  it.each([
    ['shorter than the TTL', 30_000, 3_000],
    ['longer than the TTL', 1_000, 60_000],
  ])('a minHoldMs %s locks the key for exactly that long, even after close', async (_, ttlMs, minHoldMs) => {
    const { clock, net, client, readHolder } = createClientFixture()
    const leases = client()
    const holding = track(leases.tryHold('nightly', { ttlMs, minHoldMs }, () => 42))
    await clock.settle()
    expect(holding.value()).toEqual({ held: true, value: 42 })

    await leases.close()
    expect(clock.keepsAlive).toBe(false)
    const callsAtClose = net.calls.length

    await clock.advance(minHoldMs - 1)
    expect(await readHolder('nightly')).toBe('process-1')
    await clock.advance(1)
    expect(await readHolder('nightly')).toBeUndefined()

    await clock.advance(60_000)
    expect(net.calls).toHaveLength(callsAtClose)
  })

  it('a release after minHoldMs has passed frees the key without a last renewal', async () => {
    const { clock, net, client, readHolder } = createClientFixture()
    const lease = await client().acquire('k', { minHoldMs: 1_000 })

    await clock.advance(1_000)
    await lease.release()

    expect(await readHolder('k')).toBeUndefined()
    expect(net.callsOf('renew')).toEqual([])
  })

  it('a waiter of the same client gets the key only when minHoldMs ends', async () => {
    const { clock, client } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k', { minHoldMs: 3_000 })
    const waiter = track(leases.acquire('k'))

    await lease.release()
    await clock.advance(2_999)
    expect(waiter.state()).toBe('waiting')

    await clock.advance(1)
    expect(waiter.state()).toBe('resolved')
  })

  it('a waiter of another process gets the key when minHoldMs ends, before its next poll', async () => {
    const { clock, client } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k', { minHoldMs: 400 }) // waiters poll once a second
    const waiter = track(client().acquire('k'))

    await clock.advance(100)
    await lease.release()
    await leases.close()
    await clock.advance(299)
    expect(waiter.state()).toBe('waiting')

    await clock.advance(1)
    expect(waiter.state()).toBe('resolved')
  })

  it('release waits for the last renewal, which is retried if the store fails', async () => {
    const { clock, memory, net, client, eventsOfType } = createClientFixture()
    const lease = await client().acquire('k', { minHoldMs: 60_000 })
    net.next('renew', { dropBefore: 'error' })
    net.next('renew', { dropAfter: 'error' })
    net.next('renew', { delayAfterMs: 50 })

    const releasing = track(lease.release())
    await clock.settle()
    expect(releasing.state()).toBe('waiting')

    await clock.advance(200)
    expect(releasing.value()).toEqual({ is: 'released' })
    expect(net.callsOf('renew')).toHaveLength(3)
    expect(eventsOfType('renewal-failed')).toHaveLength(2)
    expect(eventsOfType('released')).toHaveLength(1)
    // 200 ms of minHoldMs have passed.
    const { remainingMs = 0 } = (await memory.inspect('k')) ?? {}
    expect(Math.abs(remainingMs - 59_800)).toBeLessThanOrEqual(50)
  })

  it('if the last renewal times out, release resolves as unknown, and close waits for the retries', async () => {
    const { clock, memory, net, client, eventsOfType } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k', { minHoldMs: 60_000, callTimeoutMs: 500 })
    net.always('renew', { dropBefore: true })

    const releasing = track(lease.release())
    await clock.advance(499)
    expect(releasing.state()).toBe('waiting')
    await clock.advance(1)
    expect(releasing.value()).toMatchObject({ is: 'unknown', cause: { code: 'STORE_ERROR' } })
    expect(eventsOfType('release-failed')).toHaveLength(1)

    const closing = track(leases.close())
    await clock.advance(3_000)
    expect(closing.state()).toBe('waiting')

    net.heal()
    await clock.advance(3_000)
    expect(closing.state()).toBe('resolved')
    const minHoldEndMs = CLOCK_START_MS + 60_000
    expect((await memory.inspect('k'))?.remainingMs).toBeCloseTo(minHoldEndMs - clock.monoMs(), -1) // within 5 ms
  })

  it('the last renewal is retried only until the lease expires', async () => {
    const { clock, net, client } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 2_000, minHoldMs: 60_000 })
    net.always('any', { dropBefore: true })

    void lease.release()
    await clock.advance(2_000)
    const callsAtExpiry = net.calls.length
    expect(callsAtExpiry).toBeGreaterThan(3)

    await clock.advance(60_000)
    expect(net.calls).toHaveLength(callsAtExpiry)
    expect(clock.keepsAlive).toBe(false)
  })

  it('the last renewal is not retried after close', async () => {
    const { clock, net, client } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k', { minHoldMs: 60_000 })
    net.always('any', { dropBefore: true })
    void lease.release()

    await clock.advanceUntil(leases.close({ drainMs: 1_000 }))
    const callsAtClose = net.calls.length
    await clock.advance(60_000)

    expect(net.calls).toHaveLength(callsAtClose)
    expect(clock.keepsAlive).toBe(false)
  })

  it('a renewal that is in flight at the release cannot extend the lease beyond minHoldMs', async () => {
    const { clock, net, client, readHolder } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k', { ttlMs: 30_000, minHoldMs: 3_000 })

    // The regular renewal reaches the store at 200 ms. It would overwrite a last renewal that was sent at 100 ms.
    net.next('renew', { delayBeforeMs: 200 })
    const renewing = lease.renew().catch(() => {})
    await clock.advance(100)
    const releasing = track(lease.release())
    await clock.advance(200)
    await renewing
    expect(releasing.value()).toEqual({ is: 'released' })

    // A closed client does not withdraw the claim when minHoldMs ends, so only the expiry can free the key.
    await leases.close()
    await clock.advance(2_700)
    expect(await readHolder('k')).toBeUndefined()
  })

  it('hold reports a loss that the last renewal reveals (G10)', async () => {
    const { clock, memory, client } = createClientFixture()

    const holding = track(client().hold('k', { minHoldMs: 60_000 }, () => memory.revoke('k', { force: true })))
    await clock.settle()

    expect(holding.error()).toMatchObject({ code: 'LEASE_LOST', outcome: { is: 'returned' } })
  })

  it('releasing a revoked lease frees the key immediately, despite minHoldMs', async () => {
    const { memory, client, readHolder } = createClientFixture()
    const lease = await client().acquire('k', { minHoldMs: 60_000 })
    await memory.revoke('k')

    expect(await lease.release()).toEqual({ is: 'released' })
    expect(await readHolder('k')).toBeUndefined()
  })

  it('on a store that never shortens an expiry, a running client frees the key when minHoldMs ends', async () => {
    const { clock, memory, client, readHolder } = createClientFixture()
    // Without the `last` flag, the store treats the last renewal as a regular one.
    const olderStore: LeaseStore = {
      ...memory,
      renew: (leases, call) =>
        memory.renew(
          leases.map(({ last: _, ...lease }) => lease),
          call,
        ),
    }
    const lease = await client({ store: olderStore }).acquire('k', { ttlMs: 30_000, minHoldMs: 3_000 })

    await lease.release()
    await clock.advance(2_999)
    expect(await readHolder('k')).toBe('process-1')

    await clock.advance(1)
    expect(await readHolder('k')).toBeUndefined()
  })
})

it('the key is free after minHoldMs, although a restart of the store has extended the lease', async () => {
  const { clock, memory, client, readHolder } = createClientFixture()
  const { key, claim } = await clock.advanceUntil(client().hold('k', { minHoldMs: 23 * HOUR_MS }, ({ grant }) => grant))

  // The renewal stands in for a restart that gives the lease its full TTL again.
  await clock.advance(12 * HOUR_MS)
  await memory.renew([{ key, claim, ttlMs: 23 * HOUR_MS }])
  await clock.advance(12 * HOUR_MS)

  expect(await readHolder('k')).toBeUndefined()
})
