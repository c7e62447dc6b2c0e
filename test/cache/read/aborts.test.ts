// A load fails with an AbortError if its caller's client disconnects, and also if the loader has its own timeout. Other
// reads of the key must survive a disconnect by retrying, but must not queue behind one timeout after another.
// `loadTimeoutMs` has its default of 5 seconds.
import { beforeEach, describe, expect, it } from 'vitest'
import { LoadTimeoutError, type NamespaceOptions } from '../../../src/cache/index.js'
import { sleep } from '../../../src/core/sleep.js'
import { VirtualClock } from '../../../src/testing/clock.js'
import { createAsyncStorage } from '../../async-storage.js'
import { openCache, range } from '../helpers.js'

const HOUR_MS = 3_600_000

let clock: VirtualClock
beforeEach(() => {
  clock = new VirtualClock()
})

/** Takes `ms`, or rejects as soon as the signal has aborted, as `fetch` does. */
async function query(ms: number, signal?: AbortSignal): Promise<string> {
  await sleep(clock, ms, { signal })
  signal?.throwIfAborted()
  return 'new'
}

function abortsAfter(ms: number): AbortSignal {
  const controller = new AbortController()
  clock.setTimer(ms, () => controller.abort())
  return controller.signal
}

/** Key 1 has the expired value 'old'. */
async function setUp(options: NamespaceOptions<number, string> = {}) {
  const cache = openCache({ clock })
  const rows = cache.namespace<number, string>('rows', { ttlMs: 60_000, ...options })
  await clock.advanceUntil(rows.get(1, () => 'old'))
  clock.block(61_000)
  return { cache, rows }
}

const valueOrErrorName = (read: Promise<unknown>): Promise<unknown> => read.catch((error: Error) => error.name)

async function distinctResultsOfTenReads(read: () => Promise<unknown>): Promise<unknown[]> {
  const results = await clock.advanceUntil(Promise.all(range(10).map(() => valueOrErrorName(read()))))
  return [...new Set(results)]
}

const queryThatTimesOut = () => query(HOUR_MS, abortsAfter(2_000))

describe.each<[string, NamespaceOptions<number, string>]>([
  ['load', { load: queryThatTimesOut }],
  ['loadMany', { loadMany: () => queryThatTimesOut().then(() => []) }],
  ['a loader passed to get', {}],
  ['load of an eventual namespace', { load: queryThatTimesOut, consistency: 'eventual' }],
])('if %s aborts each call after two seconds', (_, options) => {
  // A read retries for 5 seconds after the first abort that it sees, so it waits for up to four loads of 2 seconds.
  // The longest wait is that of a read that joins the first of them after 500 ms.
  const LONGEST_WAIT_MS = 7_500

  /** Starts two reads a second for 20 seconds. */
  async function readDuringOutage(staleIfErrorMs: number) {
    const { cache, rows } = await setUp({ ...options, staleIfErrorMs })
    const read = () => (options.load || options.loadMany ? rows.get(1) : rows.get(1, () => queryThatTimesOut()))

    const reads = range(40).map(async (i) => {
      await sleep(clock, 500 * i)
      const startMs = clock.monoMs()
      const result = await valueOrErrorName(read())
      return { result, waitMs: clock.monoMs() - startMs }
    })
    const outcomes = await clock.advanceUntil(Promise.all(reads), HOUR_MS)

    const distinctResults = [...new Set(outcomes.map(({ result }) => result))]
    return { cache, distinctResults, waitsMs: outcomes.map(({ waitMs }) => waitMs) }
  }

  it("every read gets the loader's own error after at most four loads", async () => {
    const { distinctResults, waitsMs } = await readDuringOutage(0)

    expect(distinctResults).toEqual(['AbortError'])
    expect(Math.max(...waitsMs)).toBe(LONGEST_WAIT_MS)
  })

  it('with staleIfErrorMs, every read gets the stale value, and later reads get it immediately', async () => {
    const { cache, distinctResults, waitsMs } = await readDuringOutage(HOUR_MS)

    expect(distinctResults).toEqual(['old'])
    expect(Math.max(...waitsMs)).toBe(LONGEST_WAIT_MS)
    expect(Math.max(...waitsMs.slice(21))).toBe(0) // the reads that begin after the first 10 seconds
    expect(cache.events).toContainEqual(
      expect.objectContaining({ type: 'load-failed', cause: expect.any(LoadTimeoutError) }),
    )
  })
})

describe('reads that wait behind aborted loads', () => {
  it.each([0, HOUR_MS])(
    'waiting reads share one load after five clients have disconnected, with a staleIfErrorMs of %i',
    async (staleIfErrorMs) => {
      const { rows } = await setUp({ staleIfErrorMs })
      for (const _ of range(5)) void valueOrErrorName(rows.get(1, () => query(200, abortsAfter(100))))
      const loadsBefore = rows.stats.loads

      expect(await distinctResultsOfTenReads(() => rows.get(1, () => query(200)))).toEqual(['new'])
      expect(rows.stats.loads - loadsBefore).toBe(5 + 1) // the aborted loads, and the shared one
    },
  )

  it('waiting reads get the new value although two disconnects delay them for longer than loadTimeoutMs', async () => {
    const { rows } = await setUp()
    for (const signal of [3_000, 6_000].map(abortsAfter)) void valueOrErrorName(rows.get(1, () => query(4_000, signal)))

    expect(await distinctResultsOfTenReads(() => rows.get(1, () => query(4_000)))).toEqual(['new'])
  })

  it('waiting reads get the new value after other clients have disconnected behind a stuck query', async () => {
    const { rows } = await setUp()
    void valueOrErrorName(rows.get(1, () => query(HOUR_MS)))
    await clock.settle()
    const signal = abortsAfter(2_000)
    for (const _ of range(5)) void valueOrErrorName(rows.get(1, () => query(50, signal)))

    expect(await distinctResultsOfTenReads(() => rows.get(1, () => query(50)))).toEqual(['new'])
  })

  it('waiting reads get the new value after four slow loads were discarded because of transactions', async () => {
    const requests = createAsyncStorage<{ transaction?: object }>()
    const ambientTransactions = { current: () => requests.getStore()?.transaction, onEnd() {} }
    const rows = openCache({ clock, ambientTransactions }).namespace<number, string>('rows')
    const read = () => rows.get(1, () => query(3_000))

    // The loads run one after another. Each request begins a transaction one second into its own load, so the cache
    // discards that load, which could have read uncommitted rows.
    for (const i of range(4)) {
      const request = {}
      void valueOrErrorName(requests.run(request, read))
      clock.setTimer(1_000 + 3_000 * i, () => Object.assign(request, { transaction: {} }))
    }

    expect(await distinctResultsOfTenReads(read)).toEqual(['new'])
    expect(rows.stats.discardedLoads).toBe(4)
  })
})

it('after a failed load, a stale value is refreshed although requests abort their background loads', async () => {
  const { rows } = await setUp({ staleIfErrorMs: HOUR_MS })
  const values = [await rows.get(1, () => Promise.reject(new Error('deadlock')))]

  // For 15 seconds after the failure, reads return the stale value immediately, and their background loads are aborted.
  // Those aborts must not count as new failures, or no read would ever wait for its load again.
  for (const _ of range(20)) {
    const request = new AbortController()
    values.push(await clock.advanceUntil(rows.get(1, () => query(50, request.signal))))
    request.abort()
    await clock.advance(1_000)
  }

  expect(values[0]).toBe('old')
  expect(values.at(-1)).toBe('new')
})
