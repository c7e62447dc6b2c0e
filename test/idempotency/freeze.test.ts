// A process freezes inside `once` for longer than the TTL. When it resumes, its own code runs before Holdfast's timers.
import { expect, it, vi } from 'vitest'
import type { Records } from '../../src/idempotency/contract.js'
import { once } from '../../src/idempotency/index.js'
import { createOnceFixture, FINGERPRINT, KEY } from './fixture.js'

const FREEZE_MS = 31_000

it('work that fails after its deadline is not repeated, although no timer has fired', async () => {
  const { clock, run } = createOnceFixture()
  const charge = vi.fn(() => {
    clock.block(FREEZE_MS)
    throw new Error('the request timed out')
  })
  await expect(run(charge)).rejects.toThrow('timed out')
  await expect(run(charge)).rejects.toMatchObject({ code: 'UNKNOWN_OUTCOME' })
  expect(charge).toHaveBeenCalledTimes(1)
})

it('the signal of a run has aborted when it is read after the deadline, although no timer has fired', async () => {
  const { clock, run } = createOnceFixture()
  const seen = await run((info) => {
    const before = info.signal.aborted
    clock.block(FREEZE_MS)
    return [before, info.signal.aborted]
  })
  expect(seen).toEqual([false, true])
})

/** Calls `once` in a process that freezes while the responses to its first `times` claims are on their way. */
function withLateClaims(
  world: ReturnType<typeof createOnceFixture>,
  times: number,
  work: () => string,
  meanwhile?: () => unknown,
) {
  const { clock, memory } = world
  let claims = 0
  const records: Records = {
    ...memory,
    async begin(request) {
      const begun = await memory.begin(request)
      if (++claims > times) return begun
      clock.block(FREEZE_MS)
      await meanwhile?.()
      return begun
    },
  }
  return once(records, { key: KEY, fingerprint: FINGERPRINT, clock }, work)
}

it('a claim that was granted before a freeze does not start work that another process has done since', async () => {
  const [world, charge] = [createOnceFixture(), vi.fn(() => 'second')]
  const takeOver = () => world.run(() => 'first', { onUnknown: 'run' })
  expect(await withLateClaims(world, 1, charge, takeOver)).toBe('first')
  expect(charge).not.toHaveBeenCalled()
})

it('after such a freeze, the work runs under a new claim if no other process has taken over', async () => {
  expect(await withLateClaims(createOnceFixture(), 1, () => 'paid')).toBe('paid')
})

it('a call whose claims are always granted too late gives up, and leaves the key free', async () => {
  const world = createOnceFixture()
  await expect(withLateClaims(world, Number.POSITIVE_INFINITY, () => 'late')).rejects.toThrow('raise ttlMs')
  expect(await world.run(() => 'paid')).toBe('paid')
})

it('a decision of onUnknown from before a freeze does not start the work', async () => {
  const [{ clock, run }, charge] = [createOnceFixture(), vi.fn()]
  await run(() => Promise.reject(new Error('timed out')), { onFailure: () => 'unknown' }).catch(() => {})
  async function onUnknown() {
    clock.block(FREEZE_MS)
    await run(charge, { onUnknown: 'run' })
    return 'run' as const
  }
  await expect(run(charge, { onUnknown })).rejects.toMatchObject({ code: 'LEASE_LOST' })
  expect(charge).toHaveBeenCalledTimes(1)
})
