// The order in which `withStaggeredStarts` lets conformance cases run.
import { expect, it } from 'vitest'
import { sleep } from '../../../src/core/sleep.js'
import { memoryStore } from '../../../src/stores/memory/index.js'
import { type ConformanceCase, checkConformance, conformance, VirtualClock } from '../../../src/testing/index.js'
import { withStaggeredStarts } from './staggered.js'

function setUp() {
  const clock = new VirtualClock()
  const startMs = clock.monoMs()
  const spendMs = (ms: number) => sleep(clock, ms)
  const closedAtMs: number[] = []
  const close = () => closedAtMs.push(clock.monoMs() - startMs)
  const create = withStaggeredStarts(() => ({ store: memoryStore({ clock }), passMs: spendMs, close }))

  /** Starts a case with this body three times concurrently, and returns the time at which each run ended. */
  async function runThreeCases(run: ConformanceCase['run']) {
    const testCase = { ...(conformance[0] as ConformanceCase), run }
    for (let started = 0; started < 3; started++) void checkConformance(create, [testCase])
    await clock.advance(10_000)
    return closedAtMs
  }
  return { spendMs, runThreeCases }
}

it('staggered cases run one at a time until their first wait, and then wait concurrently', async () => {
  const { spendMs, runThreeCases } = setUp()

  const endedAtMs = await runThreeCases(async (fixture) => {
    await spendMs(10) // stands for the case's requests, which do not count as a wait
    await fixture.passMs(1_000)
  })

  expect(endedAtMs).toEqual([1_010, 1_020, 1_030])
})

it('a staggered case that fails before its first wait lets the next one start', async () => {
  const { spendMs, runThreeCases } = setUp()

  const endedAtMs = await runThreeCases(async () => {
    await spendMs(10)
    throw new Error('failed')
  })

  expect(endedAtMs).toEqual([10, 20, 30])
})
