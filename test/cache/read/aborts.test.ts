// A load ends with an AbortError if its caller hangs up, and also if the loader has its own timeout. Other reads
// of the key must outlast a hang-up, but must not queue behind timeouts. `loadTimeoutMs` has its default of 5 seconds.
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

/** The value of a read, or the name of its error. */
const resultOf = (read: Promise<unknown>): Promise<unknown> => read.catch((error: Error) => error.name)

/** The different results of ten concurrent reads. */
async function resultsOfTen(read: () => Promise<unknown>): Promise<unknown[]> {
  return [...new Set(await clock.advanceUntil(Promise.all(range(10).map(() => resultOf(read())))))]
}

const timesOut = () => query(HOUR_MS, abortsAfter(2_000))

describe.each<[string, NamespaceOptions<number, string>]>([
  ['load', { load: timesOut }],
  ['loadMany', { loadMany: () => timesOut().then(() => []) }],
  ['a loader passed to get', {}],
  ['load of an eventual namespace', { load: timesOut, consistency: 'eventual' }],
])('if %s aborts each call after two seconds', (_, options) => {
  /** Starts two reads a second for 20 seconds. */
  async function readDuringOutage(staleIfErrorMs: number) {
    const { cache, rows } = await setUp({ ...options, staleIfErrorMs })
    const reads = range(40).map(async (i) => {
      await sleep(clock, 500 * i)
      const startMs = clock.monoMs()
      const result = await resultOf(options.load || options.loadMany ? rows.get(1) : rows.get(1, () => timesOut()))
      return { result, waitMs: clock.monoMs() - startMs }
    })
    const ends = await clock.advanceUntil(Promise.all(reads), HOUR_MS)
    return { cache, results: [...new Set(ends.map(({ result }) => result))], waitsMs: ends.map(({ waitMs }) => waitMs) }
  }

  it("every read gets the loader's own error after at most four loads", async () => {
    const { results, waitsMs } = await readDuringOutage(0)
    expect([results, Math.max(...waitsMs)]).toEqual([['AbortError'], 7_500])
  })

  it('every read gets the stale value, and later reads get it immediately', async () => {
    const { cache, results, waitsMs } = await readDuringOutage(HOUR_MS)
    expect([results, Math.max(...waitsMs), Math.max(...waitsMs.slice(21))]).toEqual([['old'], 7_500, 0])
    expect(cache.events).toContainEqual(
      expect.objectContaining({ type: 'load-failed', cause: expect.any(LoadTimeoutError) }),
    )
  })
})

describe('the waiting reads get the new value', () => {
  it.each([0, HOUR_MS])('from one load after five hang-ups, with a staleIfErrorMs of %i', async (staleIfErrorMs) => {
    const { rows } = await setUp({ staleIfErrorMs })
    for (const _ of range(5)) void resultOf(rows.get(1, () => query(200, abortsAfter(100))))
    const { loads } = rows.stats
    expect(await resultsOfTen(() => rows.get(1, () => query(200)))).toEqual(['new'])
    expect(rows.stats.loads - loads).toBe(5 + 1)
  })

  it('after two hang-ups during slow queries, although they have waited for longer than loadTimeoutMs', async () => {
    const { rows } = await setUp()
    for (const signal of [3_000, 6_000].map(abortsAfter)) void resultOf(rows.get(1, () => query(4_000, signal)))
    expect(await resultsOfTen(() => rows.get(1, () => query(4_000)))).toEqual(['new'])
  })

  it('after other callers have hung up behind a query that is stuck', async () => {
    const { rows } = await setUp()
    void resultOf(rows.get(1, () => query(HOUR_MS)))
    await clock.settle()
    const signal = abortsAfter(2_000)
    for (const _ of range(5)) void resultOf(rows.get(1, () => query(50, signal)))
    expect(await resultsOfTen(() => rows.get(1, () => query(50)))).toEqual(['new'])
  })

  it('after several slow loads were discarded because their requests began transactions', async () => {
    const requests = createAsyncStorage<{ transaction?: object }>()
    const ambientTransactions = { current: () => requests.getStore()?.transaction, onEnd() {} }
    const rows = openCache({ clock, ambientTransactions }).namespace<number, string>('rows')
    const read = () => rows.get(1, () => query(3_000))
    for (const i of range(4)) {
      const request = {}
      void resultOf(requests.run(request, read))
      clock.setTimer(1_000 + 3_000 * i, () => Object.assign(request, { transaction: {} }))
    }
    expect([await resultsOfTen(read), rows.stats.discardedLoads]).toEqual([['new'], 4])
  })
})

it('after one failed load, a stale value is refreshed although each request aborts its loader once it has responded', async () => {
  const { rows } = await setUp({ staleIfErrorMs: HOUR_MS })
  const values = [await rows.get(1, () => Promise.reject(new Error('deadlock')))]
  for (const _ of range(20)) {
    const request = new AbortController()
    values.push(await clock.advanceUntil(rows.get(1, () => query(50, request.signal))))
    request.abort()
    await clock.advance(1_000)
  }
  expect([values[0], values.at(-1)]).toEqual(['old', 'new'])
})
