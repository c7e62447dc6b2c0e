// The system clock follows the fake timers of a test runner, as docs/guides/testing.md says.
import { afterEach, expect, it, vi } from 'vitest'
import { once } from '../../src/idempotency/index.js'
import { createLeases } from '../../src/index.js'
import { memoryRecords, memoryStore } from '../../src/stores/memory/index.js'
import { createPendingWork, trackPromise } from '../idempotency/fixture.js'

afterEach(() => vi.useRealTimers())

it('under fake timers, a held lease is renewed and an abandoned one expires', async () => {
  vi.useFakeTimers()
  const store = memoryStore()
  const [first, second] = [createLeases({ store }), createLeases({ store })]
  const lease = await first.acquire('report')
  await vi.advanceTimersByTimeAsync(120_000)
  expect(lease.held).toBe(true)

  lease.detach()
  expect(await second.tryHold('report', () => {})).toMatchObject({ held: false })
  await vi.advanceTimersByTimeAsync(31_000)
  expect(await second.tryHold('report', () => {})).toMatchObject({ held: true })
})

it('under fake timers, renew() resolves without advancing the time, and concurrent calls share a request', async () => {
  vi.useFakeTimers()
  const memory = memoryStore()
  const renew = vi.fn(memory.renew)
  const leases = createLeases({ store: { ...memory, renew } })
  const held = await Promise.all(['a', 'b'].map((key) => leases.acquire(key)))
  await Promise.all(held.map((lease) => lease.renew()))
  expect(renew).toHaveBeenCalledTimes(1)
})

it("after an earlier test's fake timers are discarded, once on a new store renews its run and obeys waitMs", async () => {
  const options = { key: 'order', fingerprint: 'same', ttlMs: 1_000 }
  vi.useFakeTimers()
  await once(memoryRecords(), options, () => 'paid')
  vi.clearAllTimers()
  await vi.advanceTimersByTimeAsync(1_000)

  const records = memoryRecords()
  const payment = createPendingWork<string>()
  const first = once(records, options, payment.work)
  const repeat = trackPromise(once(records, { ...options, waitMs: 2_000 }, () => 'paid twice'))
  await vi.advanceTimersByTimeAsync(3_000)
  expect(repeat.error).toMatchObject({ code: 'IN_PROGRESS' })
  payment.end('paid')
  expect(await first).toBe('paid')
})
