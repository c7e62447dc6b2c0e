// `maxHoldMs` ends a lease after a fixed time, even though it could still be renewed.
import { describe, expect, it } from 'vitest'
import type { Lease } from '../../src/index.js'
import { CLOCK_START_MS, createClientFixture, watchSignal } from './fixture.js'

describe('maxHoldMs', () => {
  it('maxHoldMs ends a renewed lease, and the release frees the key', async () => {
    const { clock, client, readHolder, eventsOfType } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 1_000, maxHoldMs: 5_500 })
    const watcher = watchSignal(lease, clock)

    await clock.advance(5_499)
    expect(lease.held).toBe(true)
    expect(lease.remainingMs).toBeLessThanOrEqual(1)

    await clock.advance(1)
    expect(watcher).toMatchObject({ aborts: 1, atMs: CLOCK_START_MS + 5_500, reason: { reason: 'maxHold' } })
    expect(eventsOfType('lost')).toMatchObject([{ reason: 'maxHold' }])
    expect(await readHolder('k')).toBe('process-1') // the key stays locked, because the work may still be stopping

    expect(await lease.release()).toEqual({ is: 'lost', reason: 'maxHold' })
    await clock.settle()
    expect(await readHolder('k')).toBeUndefined()
  })

  it('a lease that is not released after maxHoldMs expires within one TTL', async () => {
    const { clock, client, readHolder } = createClientFixture()
    await client().acquire('k', { ttlMs: 1_000, maxHoldMs: 5_500 })

    await clock.advance(6_500)

    expect(await readHolder('k')).toBeUndefined()
  })

  it.each<[string, (lease: Lease) => void]>([
    ['held', (lease) => expect(lease.held).toBe(false)],
    ['remainingMs', (lease) => expect(lease.remainingMs).toBe(0)],
    ['signal', (lease) => expect(lease.signal.aborted).toBe(true)],
    ['assertHeld', (lease) => expect(() => lease.assertHeld()).toThrow('maxHold')],
  ])('lease.%s shows that maxHoldMs has passed, before any timer has fired', async (_, expectLost) => {
    const { clock, client, eventsOfType } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 30_000, maxHoldMs: 1_000 })

    clock.block(1_000)

    expectLost(lease)
    expect(eventsOfType('lost')).toMatchObject([{ reason: 'maxHold' }])
  })
})
