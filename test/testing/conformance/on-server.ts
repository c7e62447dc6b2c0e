// Runs the conformance suite on a real server, where a case fails if a short lease expires between two of its steps.
// Cases that wait for an expiry run first and side by side, since they hardly use the processor. The other cases follow
// with a long ttl, so that their many requests can be slow.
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

const UNHURRIED_TTL_MS = 30_000
/** Cases that wait for nothing only queue behind each other's requests. With dozens at a time, a call can time out. */
const UNHURRIED_AT_ONCE = 6

/** The time that each case waits on the memory store. A case that cannot run there, or that watches, counts as waiting. */
const waitedMs = new Map<string, number>()
for (const one of extendedConformance) {
  const clock = new VirtualClock()
  const startMs = clock.monoMs()
  const store = memoryStore({ clock })
  const target = { store, open: () => store, prune() {}, passMs: (ms: number) => clock.advance(ms) }
  const [result] = await checkConformance(() => target, [one])
  const mayWait = result?.outcome !== 'passed' || one.needs?.includes('watch')
  waitedMs.set(one.id, clock.monoMs() - startMs + (mayWait ? 1 : 0))
}
const waitOf = ({ id }: ConformanceCase) => waitedMs.get(id) ?? 1
const longestMs = Math.max(...waitedMs.values())

/** Such a case gets twice the ttl. It then survives longer delays, and still finishes before the longest case. */
const isBrief = (one: ConformanceCase) => waitOf(one) <= longestMs / 4

const withDoubleTtl =
  (create: ConformanceFactory): ConformanceFactory =>
  async () => {
    const target = await create()
    return target.ttlMs === undefined ? target : { ...target, ttlMs: 2 * target.ttlMs }
  }

/** The cases that test a store's client: those that watch, and those that wait for nothing. */
export const casesWithoutExpiry: readonly ConformanceCase[] = extendedConformance.filter(
  (one) => waitOf(one) === 0 || one.needs?.includes('watch'),
)

interface Options {
  readonly name: string
  readonly create: ConformanceFactory
  readonly cases?: readonly ConformanceCase[]
  readonly complete?: boolean
  /** The ids of further cases that get twice the ttl, although that makes `npm test` wait longer. */
  readonly doubleTtl?: readonly string[]
}

export function defineServerConformanceTests(options: Options): void {
  const { name, cases = extendedConformance, complete = false, doubleTtl = [] } = options
  const create = withLongTimeouts(options.create)
  const common = { describe: describe.sequential, it: it.concurrent, complete }
  const waiting = cases.filter(waitOf).sort((a, b) => waitOf(b) - waitOf(a))
  const together = { ...common, name, describe: (_: string, declare: () => void) => declare() }
  describe.sequential(`${name}, cases that wait`, () => {
    const createInTurn = withStaggeredStarts(create)
    for (const one of waiting) {
      const isDoubled = isBrief(one) || doubleTtl.includes(one.id)
      runConformance({ ...together, cases: [one], create: isDoubled ? withDoubleTtl(createInTurn) : createInTurn })
    }
  })
  const others = cases.filter((one) => waitOf(one) === 0)
  for (let first = 0; first < others.length; first += UNHURRIED_AT_ONCE) {
    runConformance({
      ...common,
      name: `${name}, other cases`,
      cases: others.slice(first, first + UNHURRIED_AT_ONCE),
      create: async () => ({ ...(await create()), ttlMs: UNHURRIED_TTL_MS }),
    })
  }
}
