// The system clock follows the fake timers of a test runner, as docs/guides/testing.md says.
import { afterEach, expect, it, vi } from 'vitest'
import { createLeases } from '../../src/index.js'
import { memoryStore } from '../../src/stores/memory/index.js'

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
