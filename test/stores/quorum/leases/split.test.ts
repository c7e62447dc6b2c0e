// Clients that ask at the same moment and split the vote, in virtual time. Each takes its nearest nodes first in every
// round, so all but one have to withdraw. Every client must get the key soon.
import { describe, expect, it } from 'vitest'
import { createLeases } from '../../../../src/index.js'
import { quorumStore } from '../../../../src/stores/quorum/index.js'
import { seededRandom } from '../../../../src/testing/index.js'
import { createVirtualQuorum, type QuorumFactory } from '../virtual-quorum.js'
import { createNaiveQuorumFactory, NO_FLAWS } from './naive.js'

const WORK_MS = 100

interface Split {
  readonly nodes: number
  /** Which nodes each rival is near to. */
  readonly near: readonly (readonly number[])[]
  /** How much farther the others are, for each rival. */
  readonly fartherMs: readonly number[]
  readonly seed: number
}

/** When each client was granted, in ms since the start, and the greatest number of concurrent holders. */
async function contend({ nodes, near, fartherMs, seed }: Split, make: QuorumFactory = quorumStore) {
  const { clock, client } = createVirtualQuorum(nodes, make, { nodeTimeoutMs: 1_000 })
  const startMs = clock.monoMs()
  const grantedMs: number[] = []
  let [inside, most] = [0, 0]
  const work = async () => {
    grantedMs.push(clock.monoMs() - startMs)
    most = Math.max(most, ++inside)
    await new Promise<void>((resolve) => {
      clock.setTimer(WORK_MS, resolve)
    })
    inside--
  }
  const ends = near.map((indexes, i) => {
    const { store, connections: to } = client({ random: seededRandom(seed * 10 + i) })
    for (const [index, node] of to.entries())
      if (!indexes.includes(index)) node.always('acquire', { delayBeforeMs: fartherMs[i] ?? 0 })
    const leases = createLeases({ store, clock, random: seededRandom(seed * 100 + i), ttlMs: 5_000 })
    return leases.hold('k', { waitMs: 20_000 }, work)
  })
  await clock.advanceUntil(Promise.all(ends), 60_000)
  return { grantedMs, most }
}

/** The seed decides which client has the smallest proposed token. */
const seeds = Array.from({ length: 25 }, (_, i) => i + 1)
const halves = [
  [0, 1],
  [2, 3],
] as const

/** Runs every seed. Gives the latest instant at which the last of the rivals got in. */
async function slowest(split: Omit<Split, 'seed'>, make?: QuorumFactory): Promise<number> {
  let latestMs = 0
  for (const seed of seeds) {
    const { grantedMs, most } = await contend({ ...split, seed }, make)
    expect(grantedMs).toHaveLength(split.near.length)
    expect(most).toBe(1)
    latestMs = Math.max(latestMs, ...grantedMs)
  }
  return latestMs
}

describe('an even split of four nodes', () => {
  it.each([
    ['5 ms farther for both', [5, 5]],
    ['100 ms farther for both', [100, 100]],
    ['200 ms farther for both', [200, 200]],
    ['100 ms farther for the one, 30 ms for the other', [100, 30]],
    ['30 ms farther for the one, 100 ms for the other', [30, 100]],
  ])('%s: both get in within a few rounds, one after the other', async (_, fartherMs) => {
    // The winner needs up to three tries of two rounds. The other client waits for its work, and asks once more.
    expect(await slowest({ nodes: 4, near: halves, fartherMs })).toBeLessThan(8 * Math.max(...fartherMs) + 2 * WORK_MS)
  })

  it('without a tie-break, random retries take seconds', async () => {
    const split = { nodes: 4, near: halves, fartherMs: [100, 100] }
    expect(await slowest(split, createNaiveQuorumFactory(NO_FLAWS))).toBeGreaterThan(5_000)
  })
})

describe('a split among three', () => {
  it.each([
    ['one of three nodes each', 3, [[0], [1], [2]]],
    ['two, two and one of five nodes', 5, [[0, 1], [2, 3], [4]]],
    [
      'two of six nodes each',
      6,
      [
        [0, 1],
        [2, 3],
        [4, 5],
      ],
    ],
  ] as const)('%s: all get in within a few rounds, one after the other', async (_, nodes, near) => {
    expect(await slowest({ nodes, near, fartherMs: [50, 50, 50] })).toBeLessThan(8 * 50 + 4 * WORK_MS)
  })
})
