// The README says that its lock rows measure the setup and the call that the guides show. These tests watch them.
import { postgresHoldfast, redisHoldfast } from 'holdfast/setup'
import { expect, it, vi } from 'vitest'
import postgres from '../benchmarks/postgres.js'
import redis from '../benchmarks/redis.js'
import server from '../benchmarks/server.js'
import { HOLDFAST, type Rates } from '../harness/benchmark.js'
import { withCleanups } from '../harness/cleanups.js'
import { HEADLINES } from '../publish/headlines.js'

vi.mock('holdfast/setup', async (importOriginal) => {
  const original = await importOriginal<typeof import('holdfast/setup')>()
  return {
    ...original,
    postgresHoldfast: vi.fn(original.postgresHoldfast),
    redisHoldfast: vi.fn(original.redisHoldfast),
  }
})

const BENCHMARKS: Record<string, Rates> = { postgres, redis, server }

it.each(HEADLINES.filter(({ title }) => title.startsWith('A lock')))(
  '$title with $callers in flight calls hold with maxHoldMs, and the work reads signal',
  async ({ title: headline, bench, table }) => {
    const comparison = BENCHMARKS[bench]?.comparisons.find(({ title }) => title === table)
    const subject = comparison?.subjects.find(({ name }) => name === HOLDFAST)

    const calls = await withCleanups(async (defer) => {
      const call = await subject?.open(defer)
      const setUp = headline.endsWith('Postgres') ? vi.mocked(postgresHoldfast) : vi.mocked(redisHoldfast)
      const hold = vi.spyOn(setUp.mock.results.at(-1)?.value.leases, 'hold')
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
