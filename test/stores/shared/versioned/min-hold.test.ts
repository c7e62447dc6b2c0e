// A key that stays taken after its holder has ended the lease, where expiry is observed: processes that live shorter
// than the time, such as those of a scheduler, get the key when it is over, although none of them has watched it for so
// long.
import { describe, expect, it } from 'vitest'
import { createLeases } from '../../../../src/index.js'
import { memoryCapabilities } from '../../../../src/stores/memory/leases/store.js'
import { createVersionedStore } from '../../../../src/stores/shared/versioned/store.js'
import { VirtualClock } from '../../../../src/testing/index.js'
import { VersionedRegister } from '../../../../src/testing/versioned-register.js'

function setUp() {
  const clock = new VirtualClock()
  const register = new VersionedRegister()
  const capabilities = { ...memoryCapabilities, clock: 'observed', fair: false } as const
  return {
    clock,
    /** A process of its own, which has seen nothing yet. */
    store: () => createVersionedStore({ name: 'register', capabilities, backend: register.connect(), clock }),
  }
}

describe('where expiry is observed', () => {
  it.each([3_000, 60_000])(
    'a job with minHoldMs %i runs again when the time is over, and not before',
    async (minHoldMs) => {
      const { clock, store } = setUp()
      const run = async () => {
        const leases = createLeases({ store: store(), clock, minHoldMs })
        const { held } = await leases.tryHold('nightly', () => 42)
        await leases.close()
        return held
      }
      expect(await run()).toBe(true)
      await clock.advance(minHoldMs - 1)
      expect(await run()).toBe(false)
      await clock.advance(1)
      expect(await run()).toBe(true)
    },
  )

  it('a process that watches gets in after the time at the latest, however its clock is set', async () => {
    const { clock, store } = setUp()
    const [one, other] = [store(), store()]
    const mine = { key: 'k', claim: 'a', holder: 'a', ttlMs: 30_000 }
    await one.acquire(mine)
    await one.renew([{ ...mine, ttlMs: 5_000, last: true }])
    expect(await other.inspect('k')).toMatchObject({ state: 'held', remainingMs: 5_000 })
    clock.stepWall(-3_600_000)
    await clock.advance(5_000)
    expect(await other.inspect('k')).toMatchObject({ state: 'free' })
  })

  it('a withdrawal of another claim leaves the time as it was', async () => {
    const { clock, store } = setUp()
    const mine = { key: 'k', claim: 'a', holder: 'a', ttlMs: 30_000 }
    await store().acquire(mine)
    await store().renew([{ ...mine, ttlMs: 5_000, last: true }])
    await store().withdraw('k', 'b')
    await clock.advance(4_999)
    expect(await store().inspect('k')).toMatchObject({ state: 'held' })
    await clock.advance(1)
    expect(await store().inspect('k')).toMatchObject({ state: 'free' })
  })
})
