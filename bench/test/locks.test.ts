// The README says that its figures for locks measure the setup and the call that the guides show. These tests watch them.
import { postgresHoldfast, redisHoldfast } from 'holdfast/setup'
import { expect, it, vi } from 'vitest'
import postgres from '../benchmarks/postgres.js'
import redis from '../benchmarks/redis.js'
import server from '../benchmarks/server.js'
import { HOLDFAST, type Rates } from '../harness/benchmark.js'
import { withCleanups } from '../harness/cleanups.js'

vi.mock('holdfast/setup', async (importOriginal) => {
  const original = await importOriginal<typeof import('holdfast/setup')>()
  return {
    ...original,
    postgresHoldfast: vi.fn(original.postgresHoldfast),
    redisHoldfast: vi.fn(original.redisHoldfast),
  }
})

const ROWS: { title: string; benchmark: Rates; table?: string }[] = [
  { title: 'Redis with one caller', benchmark: redis },
  { title: 'Postgres with one caller', benchmark: postgres },
  { title: 'Redis behind a web server', benchmark: server, table: 'A lock in Redis' },
  { title: 'Postgres behind a web server', benchmark: server, table: 'A lock in Postgres' },
]

it.each(ROWS)(
  'a lock in $title calls hold with maxHoldMs, and the work reads signal',
  async ({ title: row, benchmark, table }) => {
    const comparison = benchmark.comparisons.find(({ title }) => title === table)
    const subject = comparison?.subjects.find(({ name }) => name === HOLDFAST)

    const calls = await withCleanups(async (defer) => {
      const call = await subject?.open(defer)
      const setUp = row.startsWith('Postgres') ? vi.mocked(postgresHoldfast) : vi.mocked(redisHoldfast)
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
