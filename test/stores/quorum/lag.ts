// Makes one node of a quorum lag at random.
import type { Clock, LeaseStore, Random } from '../../../src/index.js'
import { type Fault, faultyStore } from '../../../src/testing/index.js'

const LAG_MS_MAX = 20

/** Delays half of the requests and responses. Requests therefore overtake each other, as on a pool of connections. */
export function withRandomLag(node: LeaseStore, clock: Clock, random: Random): LeaseStore {
  const delayMs = (): number => LAG_MS_MAX * random.unit() ** 2
  const faults = (): Fault => ({
    ...(random.unit() < 0.5 && { delayBeforeMs: delayMs() }),
    ...(random.unit() < 0.5 && { delayAfterMs: delayMs() }),
  })
  return faultyStore(node, { clock, faults })
}
