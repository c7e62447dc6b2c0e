// @module-tag unit
// @module-tag soak/mutants
// Clients that acquire at the same moment and split the vote, in virtual time. In every round, each client gets the
// votes of its nearest nodes first, so all but one have to withdraw. Every client must still get the key soon.
import { describe, expect, it } from 'vitest'
import { createLeases } from '../../../../src/index.js'
import { quorumStore } from '../../../../src/stores/quorum/index.js'
import { seededRandom } from '../../../../src/testing/index.js'
import { createVirtualQuorum, type QuorumFactory } from '../virtual-quorum.js'
import { createNaiveQuorumFactory, NO_FLAWS } from './naive.js'

const WORK_MS = 100

interface Split {
  readonly nodeCount: number
  /** For each client, the nodes that it reaches without a delay. */
  readonly nearNodes: readonly (readonly number[])[]
  /** For each client, the delay of its acquires to the other nodes. */
  readonly farDelaysMs: readonly number[]
  readonly seed: number
}

/** Returns the time of each grant, in ms since the start, and the greatest number of concurrent holders. */
async function contend({ nodeCount, nearNodes, farDelaysMs, seed }: Split, createQuorum: QuorumFactory = quorumStore) {
  const { clock, client } = createVirtualQuorum(nodeCount, createQuorum, { nodeTimeoutMs: 1_000 })

  const startMs = clock.monoMs()
  const grantTimesMs: number[] = []
  let holderCount = 0
  let maxHolders = 0
  const work = async () => {
    grantTimesMs.push(clock.monoMs() - startMs)
    maxHolders = Math.max(maxHolders, ++holderCount)
    await new Promise<void>((resolve) => {
      clock.setTimer(WORK_MS, resolve)
    })
    holderCount--
  }

  const holds = nearNodes.map((indexes, i) => {
    const { store, connections } = client({ random: seededRandom(seed * 10 + i) })
    for (const [index, connection] of connections.entries())
      if (!indexes.includes(index)) connection.always('acquire', { delayBeforeMs: farDelaysMs[i] ?? 0 })
    const leases = createLeases({ store, clock, random: seededRandom(seed * 100 + i), ttlMs: 5_000 })
    return leases.hold('k', { waitMs: 20_000 }, work)
  })
  await clock.advanceUntil(Promise.all(holds), 60_000)

  return { grantTimesMs, maxHolders }
}

/** The seed decides which client has the smallest proposed token. */
const SEEDS = Array.from({ length: 25 }, (_, i) => i + 1)
const HALVES = [
  [0, 1],
  [2, 3],
] as const

/** Checks with every seed that all clients get the key, one at a time. Returns the time of the latest grant. */
async function measureLatestGrantMs(split: Omit<Split, 'seed'>, createQuorum?: QuorumFactory): Promise<number> {
  let latestMs = 0
  for (const seed of SEEDS) {
    const { grantTimesMs, maxHolders } = await contend({ ...split, seed }, createQuorum)
    expect(grantTimesMs).toHaveLength(split.nearNodes.length)
    expect(maxHolders).toBe(1)
    latestMs = Math.max(latestMs, ...grantTimesMs)
  }
  return latestMs
}

describe('an even split of four nodes', () => {
  it.each([
    ['a delay of 5 ms', [5, 5]],
    ['a delay of 100 ms', [100, 100]],
    ['a delay of 200 ms', [200, 200]],
    ['delays of 100 and 30 ms', [100, 30]],
    ['delays of 30 and 100 ms', [30, 100]],
  ])('with %s to their far nodes, both clients get the key in turn within a few rounds', async (_, farDelaysMs) => {
    const latestGrantMs = await measureLatestGrantMs({ nodeCount: 4, nearNodes: HALVES, farDelaysMs })

    // The winner needs up to three tries of two rounds. The other client waits for its work, and asks once more.
    expect(latestGrantMs).toBeLessThan(8 * Math.max(...farDelaysMs) + 2 * WORK_MS)
  })

  it('a naive quorum, which has only random retries to break a tie, can take more than five seconds', {
    tags: 'soak-only',
  }, async () => {
    const split = { nodeCount: 4, nearNodes: HALVES, farDelaysMs: [100, 100] }

    expect(await measureLatestGrantMs(split, createNaiveQuorumFactory(NO_FLAWS))).toBeGreaterThan(5_000)
  })
})

describe('a split among three clients', () => {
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
  ] as const)('with %s, all three clients get the key in turn within a few rounds', async (_, nodeCount, nearNodes) => {
    const latestGrantMs = await measureLatestGrantMs({ nodeCount, nearNodes, farDelaysMs: [50, 50, 50] })

    expect(latestGrantMs).toBeLessThan(8 * 50 + 4 * WORK_MS)
  })
})
