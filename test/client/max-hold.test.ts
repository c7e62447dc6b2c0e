// `maxHoldMs` ends a lease that could still be renewed.
import { describe, expect, it } from 'vitest'
import type { Lease } from '../../src/index.js'
import { createClientFixture, watchSignal } from './fixture.js'

describe('maxHoldMs', () => {
  it('maxHoldMs ends a renewed lease, and the release frees the key', async () => {
    const { clock, client, readHolder: holder, eventsOfType: eventsOf } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 1_000, maxHoldMs: 5_500 })
    const seen = watchSignal(lease, clock)
    await clock.advance(5_499)
    expect(lease.held).toBe(true)
    expect(lease.remainingMs).toBeLessThanOrEqual(1)
    await clock.advance(1)
    expect(seen).toMatchObject({ aborts: 1, atMs: 6_500, reason: { reason: 'maxHold' } })
    expect(eventsOf('lost')).toMatchObject([{ reason: 'maxHold' }])
    expect(await holder('k')).toBe('process-1') // its work may still be winding down
    expect(await lease.release()).toEqual({ is: 'lost', reason: 'maxHold' })
    await clock.settle()
    expect(await holder('k')).toBeUndefined()
  })

  it('a lease that is not released after maxHoldMs expires with its ttl', async () => {
    const { clock, client, readHolder: holder } = createClientFixture()
    await client().acquire('k', { ttlMs: 1_000, maxHoldMs: 5_500 })
    await clock.advance(6_500)
    expect(await holder('k')).toBeUndefined()
  })

  it.each<[string, (lease: Lease) => void]>([
    ['held', (lease) => expect(lease.held).toBe(false)],
    ['remainingMs', (lease) => expect(lease.remainingMs).toBe(0)],
    ['signal', (lease) => expect(lease.signal.aborted).toBe(true)],
    ['assertHeld', (lease) => expect(() => lease.assertHeld()).toThrow('maxHold')],
  ])('%s shows that maxHoldMs has passed, before any timer has fired', async (_, expectLost) => {
    const { clock, client, eventsOfType: eventsOf } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 30_000, maxHoldMs: 1_000 })
    clock.block(1_000)
    expectLost(lease)
    expect(eventsOf('lost')).toMatchObject([{ reason: 'maxHold' }])
  })
})
