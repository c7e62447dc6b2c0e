// The README says that its lock rows measure the call that the guides show. These tests watch what those rows call.
import { createLeases, type LeaseClient } from 'holdfast'
import { expect, it, vi } from 'vitest'
import postgres from '../benchmarks/postgres.js'
import redis from '../benchmarks/redis.js'
import server from '../benchmarks/server.js'
import { HOLDFAST, type Rates } from '../harness/benchmark.js'
import { withCleanups } from '../harness/cleanups.js'
import { HEADLINES } from '../publish/headlines.js'

vi.mock('holdfast', async (importOriginal) => {
  const original = await importOriginal<typeof import('holdfast')>()
  return { ...original, createLeases: vi.fn(original.createLeases) }
})

const BENCHMARKS: Record<string, Rates> = { postgres, redis, server }

it.each(HEADLINES.filter(({ title }) => title.startsWith('A lock')))(
  '$title with $callers in flight calls hold with maxHoldMs, and the work reads signal',
  async ({ bench, table }) => {
    const comparison = BENCHMARKS[bench]?.comparisons.find(({ title }) => title === table)
    const subject = comparison?.subjects.find(({ name }) => name === HOLDFAST)

    const calls = await withCleanups(async (defer) => {
      const call = await subject?.open(defer)
      const hold = vi.spyOn(vi.mocked(createLeases).mock.results.at(-1)?.value as LeaseClient, 'hold')
      await call?.(0, 0)
      return hold.mock.calls as unknown[][]
    })

    expect(calls).toEqual([[expect.any(String), { maxHoldMs: expect.any(Number) }, expect.any(Function)]])
    const readSignal = vi.fn(() => new AbortController().signal)
    const work = calls[0]?.[2] as (lease: object) => unknown
    await work(Object.defineProperty({}, 'signal', { get: readSignal }))
    expect(readSignal).toHaveBeenCalledOnce()
  },
)
