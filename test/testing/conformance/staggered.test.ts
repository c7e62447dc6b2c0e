// The order in which `withStaggeredStarts` lets conformance cases run.
import { expect, it } from 'vitest'
import { sleep } from '../../../src/core/sleep.js'
import { memoryStore } from '../../../src/stores/memory/index.js'
import { type ConformanceCase, checkConformance, conformance, VirtualClock } from '../../../src/testing/index.js'
import { withStaggeredStarts } from './staggered.js'

function stage() {
  const clock = new VirtualClock()
  const startMs = clock.monoMs()
  const takeMs = (ms: number) => sleep(clock, ms)
  const closedAtMs: number[] = []
  const close = () => closedAtMs.push(clock.monoMs() - startMs)
  const create = withStaggeredStarts(() => ({ store: memoryStore({ clock }), passMs: takeMs, close }))

  /** Starts the case three times at once, and returns when each run has ended. */
  async function endsOfThree(run: ConformanceCase['run']) {
    const one = { ...(conformance[0] as ConformanceCase), run }
    for (let started = 0; started < 3; started++) void checkConformance(create, [one])
    await clock.advance(10_000)
    return closedAtMs
  }
  return { takeMs, endsOfThree }
}

it('cases prepare one after the other, and wait side by side', async () => {
  const { takeMs, endsOfThree } = stage()
  const ends = await endsOfThree(async (w) => {
    await takeMs(10)
    await w.passMs(1_000)
  })
  expect(ends).toEqual([1_010, 1_020, 1_030])
})

it('a case that fails before its first wait lets the next one start', async () => {
  const { takeMs, endsOfThree } = stage()
  const ends = await endsOfThree(async () => {
    await takeMs(10)
    throw new Error('failed')
  })
  expect(ends).toEqual([10, 20, 30])
})
