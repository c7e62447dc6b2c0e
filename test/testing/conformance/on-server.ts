// Runs the conformance suite on a real server, where a case fails if a short lease expires between two of its steps.
// Cases that wait for an expiry run first and concurrently, since they hardly use the processor. The other cases follow
// with a long TTL, so that their many requests can be slow.
import { describe, it } from 'vitest'
import { memoryStore } from '../../../src/stores/memory/index.js'
import {
  type ConformanceCase,
  type ConformanceFactory,
  checkConformance,
  runConformance,
  VirtualClock,
} from '../../../src/testing/index.js'
import { withLongTimeouts } from './long-timeouts.js'
import { extendedConformance } from './renewed-ttl.js'
import { withStaggeredStarts } from './staggered.js'

const LONG_TTL_MS = 30_000
/** Cases that never wait only queue behind each other's requests. With dozens at a time, a call can time out. */
const NON_WAITING_BATCH_SIZE = 6

/**
 * How long each case waits, measured in virtual time on the memory store. A case that cannot run there, or that uses
 * `watch`, gets 1 ms more, so that it counts as waiting.
 */
const waitMsByCaseId = new Map<string, number>()
for (const testCase of extendedConformance) {
  const clock = new VirtualClock()
  const startMs = clock.monoMs()
  const store = memoryStore({ clock })
  const target = { store, open: () => store, prune() {}, passMs: (ms: number) => clock.advance(ms) }

  const [result] = await checkConformance(() => target, [testCase])
  const mayWait = result?.outcome !== 'passed' || testCase.needs?.includes('watch')
  waitMsByCaseId.set(testCase.id, clock.monoMs() - startMs + (mayWait ? 1 : 0))
}

const getWaitMs = ({ id }: ConformanceCase) => waitMsByCaseId.get(id) ?? 1
const longestWaitMs = Math.max(...waitMsByCaseId.values())

/** A brief case gets twice the TTL. It then survives longer delays, and still finishes before the longest case. */
const isBrief = (testCase: ConformanceCase) => getWaitMs(testCase) <= longestWaitMs / 4

const withDoubleTtl =
  (create: ConformanceFactory): ConformanceFactory =>
  async () => {
    const target = await create()
    return target.ttlMs === undefined ? target : { ...target, ttlMs: 2 * target.ttlMs }
  }

interface Options {
  readonly name: string
  readonly create: ConformanceFactory
  readonly cases?: readonly ConformanceCase[]
  readonly complete?: boolean
  /** The ids of additional cases that get twice the TTL, although that makes `npm test` wait longer. */
  readonly doubleTtl?: readonly string[]
}

export function defineServerConformanceTests(options: Options): void {
  const { name, cases = extendedConformance, complete = false, doubleTtl = [] } = options
  const create = withLongTimeouts(options.create)
  const commonOptions = { describe: describe.sequential, it: it.concurrent, complete }

  const waitingCases = cases.filter(getWaitMs).sort((a, b) => getWaitMs(b) - getWaitMs(a))
  // This `describe` opens no group of its own, so the cases of all `runConformance` calls below run concurrently.
  const ungroupedOptions = { ...commonOptions, name, describe: (_: string, declare: () => void) => declare() }
  describe.sequential(`${name}, cases that wait`, () => {
    const createStaggered = withStaggeredStarts(create)
    for (const testCase of waitingCases) {
      const isDoubled = isBrief(testCase) || doubleTtl.includes(testCase.id)
      runConformance({
        ...ungroupedOptions,
        cases: [testCase],
        create: isDoubled ? withDoubleTtl(createStaggered) : createStaggered,
      })
    }
  })

  const nonWaitingCases = cases.filter((testCase) => getWaitMs(testCase) === 0)
  for (let batchStart = 0; batchStart < nonWaitingCases.length; batchStart += NON_WAITING_BATCH_SIZE) {
    runConformance({
      ...commonOptions,
      name: `${name}, other cases`,
      cases: nonWaitingCases.slice(batchStart, batchStart + NON_WAITING_BATCH_SIZE),
      create: async () => ({ ...(await create()), ttlMs: LONG_TTL_MS }),
    })
  }
}
