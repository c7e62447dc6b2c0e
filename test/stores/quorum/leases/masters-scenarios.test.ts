// @module-tag soak/mutants
// Failure scenarios on real Redis masters. The quorum must pass each. A naive quorum with the matching flaw must fail
// it, which shows that the scenario can detect that flaw.
import { describe, expect, it, vi } from 'vitest'
import { systemClock } from '../../../../src/index.js'
import type { Granted, LeaseStore, Refused } from '../../../../src/protocol/contract.js'
import { quorumStore } from '../../../../src/stores/quorum/index.js'
import { realSleep, waitUntil } from '../../../servers/waiting.js'
import { HOUR_MS, makeAcquireRequest, makeGrant, uniqueName } from '../../redis/harness.js'
import { acquireOrThrow, type QuorumConnection, QuorumFixture, readClaims } from '../harness.js'
import type { QuorumFactory } from '../virtual-quorum.js'
import { createNaiveQuorumFactory, KNOWN_FLAWS, NO_FLAWS } from './naive.js'

vi.setConfig({ maxConcurrency: 20 })

type Answer = Granted | Refused | Error

/** Returns an error instead of throwing it. */
const attemptAcquire = (store: LeaseStore, key: string, claim: string, ttlMs = HOUR_MS): Promise<Answer> =>
  store.acquire(makeAcquireRequest(key, claim, { ttlMs })).catch((error: Error) => error)
const isGranted = (answer: Answer) => !(answer instanceof Error) && answer.is === 'granted'

const fixture = QuorumFixture.forSuite(5)

/** Connects to the first `nodeCount` masters, and uses each connection before a scenario disturbs it. */
async function connect(createQuorum: QuorumFactory, nodeTimeoutMs: number, nodeCount = 5): Promise<QuorumConnection> {
  const connection = await fixture.connect({ nodeTimeoutMs }, fixture.masters.ports.slice(0, nodeCount), createQuorum)
  for (const node of connection.nodes) await node.inspect('warm-up')
  await attemptAcquire(connection.store, uniqueName('warm-up'), 'warm-up')
  return connection
}

const hangProxies = ({ proxies }: QuorumConnection, ...indexes: number[]) => {
  for (const index of indexes) proxies[index]?.hang()
}

interface Scenario {
  readonly title: string
  readonly flaw: keyof typeof KNOWN_FLAWS
  /** The other scenarios only disturb their own proxies, so they can run concurrently. */
  readonly restartsMasters?: boolean
  run(createQuorum: QuorumFactory): Promise<void>
}

const scenarios: Scenario[] = [
  {
    title: 'after a partition into two and three nodes, only the side with three is granted',
    flaw: 'counts only the nodes that respond',
    async run(createQuorum) {
      const minoritySide = await connect(createQuorum, 4_000)
      const majoritySide = await connect(createQuorum, 10_000)
      hangProxies(minoritySide, 2, 3, 4)
      hangProxies(majoritySide, 0, 1)
      const key = uniqueName()

      expect(isGranted(await attemptAcquire(minoritySide.store, key, 'a'))).toBe(false)
      expect(isGranted(await attemptAcquire(majoritySide.store, key, 'b'))).toBe(true)
    },
  },
  {
    title: 'two of four nodes are not a majority, but three are',
    flaw: 'treats half as a majority',
    async run(createQuorum) {
      const clientA = await connect(createQuorum, 4_000, 4)
      const clientB = await connect(createQuorum, 4_000, 4)
      hangProxies(clientA, 0, 1)
      hangProxies(clientB, 2, 3)
      const key = uniqueName()

      const answers = [await attemptAcquire(clientA.store, key, 'a'), await attemptAcquire(clientB.store, key, 'b')]
      expect(answers.filter(isGranted)).toEqual([])

      const clientC = await connect(createQuorum, 10_000, 4)
      hangProxies(clientC, 3)
      expect(isGranted(await attemptAcquire(clientC.store, uniqueName(), 'c'))).toBe(true)
    },
  },
  {
    title: 'the votes of a claim without a majority are undone before they expire',
    flaw: 'never withdraws a claim',
    async run(createQuorum) {
      const holder = await connect(createQuorum, 10_000)
      const contender = await connect(createQuorum, 10_000)
      const key = uniqueName()
      hangProxies(holder, 3, 4)
      expect(isGranted(await attemptAcquire(holder.store, key, 'holder'))).toBe(true)

      // The votes of nodes 3 and 4 arrive before the refusals.
      for (const index of [0, 1, 2]) contender.proxies[index]?.slow(100, 'toClient')
      expect(await attemptAcquire(contender.store, key, 'other')).toMatchObject({ is: 'held' })

      const areVotesUndone = async () => !(await readClaims(contender.nodes, key)).includes('other')
      await waitUntil('the votes to be undone', areVotesUndone, 10_000)
    },
  },
  {
    title: 'after nodes disagreed about a token, a different majority still grants a greater one',
    flaw: 'never writes the token back',
    async run(createQuorum) {
      const firstHolder = await connect(createQuorum, 10_000, 3)
      const key = uniqueName()
      // Only node 0 has seen this token, which is far above any that a client proposes from its clock.
      const highToken = 2 ** 52
      await firstHolder.nodes[0]?.acquire(makeAcquireRequest(key, 'x', { tokenFloor: highToken }))
      await firstHolder.nodes[0]?.withdraw(key, 'x')

      firstHolder.proxies[2]?.hang()
      const firstToken = await acquireOrThrow(firstHolder.store, key, 'a')
      expect(firstToken).toBeGreaterThan(highToken)
      await firstHolder.store.release(makeGrant(key, 'a', firstToken))

      // The next majority does not include node 0.
      const nextHolder = await connect(createQuorum, 10_000, 3)
      nextHolder.proxies[0]?.hang()
      await waitUntil('the release', async () => (await nextHolder.nodes[1]?.inspect(key))?.state === 'free')
      expect(await acquireOrThrow(nextHolder.store, key, 'b')).toBeGreaterThan(firstToken)
    },
  },
  {
    title: 'an acquire fails if its majority responds only after the TTL',
    flaw: 'ignores the elapsed time',
    async run(createQuorum) {
      const { store, proxies } = await connect(createQuorum, 10_000)
      const ttlMs = 500
      for (const proxy of proxies.slice(0, 3)) proxy.slow(ttlMs + 100, 'toClient')

      expect(await attemptAcquire(store, uniqueName(), 'a', ttlMs)).toMatchObject({ code: 'STORE_ERROR' })
    },
  },
  {
    title: 'an acquire does not wait for a hung node',
    flaw: 'waits for all nodes',
    async run(createQuorum) {
      const contender = await connect(createQuorum, 12_000)
      hangProxies(contender, 1)
      const startMs = systemClock.monoMs()

      expect(isGranted(await attemptAcquire(contender.store, uniqueName(), 'a'))).toBe(true)

      expect(systemClock.monoMs() - startMs).toBeLessThan(10_000) // less than the node timeout
    },
  },
  {
    title: 'a lease that a majority has lost is not restored',
    flaw: 'heals without a majority',
    restartsMasters: true,
    async run(createQuorum) {
      const { store, nodes } = await connect(createQuorum, 10_000)
      const key = uniqueName()
      await acquireOrThrow(store, key, 'a')
      await waitUntil('the grant on every node', async () =>
        (await readClaims(nodes, key)).every((claim) => claim === 'a'),
      )

      for (const index of [0, 1, 2]) {
        await fixture.masters.at(index).kill()
        await fixture.masters.at(index).start()
      }
      const [outcome] = await waitUntil('a renewal with a known outcome', async () => {
        const outcomes = await store.renew([{ key, claim: 'a', ttlMs: HOUR_MS }]).catch(() => [])
        return outcomes[0]?.is === 'unknown' ? undefined : outcomes
      })

      expect(outcome).toMatchObject({ is: 'lost' })
      await realSleep(100) // time for any healing in the background
      expect(await readClaims(nodes.slice(0, 3), key)).toEqual([undefined, undefined, undefined])
    },
  },
]

for (const { title, flaw, restartsMasters = false, run } of scenarios) {
  const options = { concurrent: !restartsMasters }
  const inSoak = { ...options, tags: 'soak-only' }

  it(`on real masters, ${title}`, options, () => run(quorumStore))

  it(`a naive quorum without flaws passes: ${title}`, inSoak, () => run(createNaiveQuorumFactory(NO_FLAWS)))

  it(`a naive quorum that ${flaw} fails: ${title}`, inSoak, async ({ expect }) => {
    await expect(run(createNaiveQuorumFactory({ ...NO_FLAWS, ...KNOWN_FLAWS[flaw] }))).rejects.toThrow()
  })
}

describe('clients that acquire at the same moment', () => {
  /**
   * Each client reaches its near nodes 60 ms before the others, so the vote is split. The clients retry until a round
   * has a winner.
   */
  async function splitVote(nodeCount: number, nearNodesByClient: readonly (readonly number[])[]) {
    const rivals = await Promise.all(nearNodesByClient.map(() => connect(quorumStore, 10_000, nodeCount)))
    for (const [clientIndex, { proxies }] of rivals.entries())
      for (const [nodeIndex, proxy] of proxies.entries())
        if (!nearNodesByClient[clientIndex]?.includes(nodeIndex)) proxy.slow(60, 'toServer')
    const key = uniqueName()

    // Whether the first round has a winner depends on timing. refusals.test.ts checks that in virtual time.
    const winners = await waitUntil('a winner', async () => {
      const claims = rivals.map(() => uniqueName('claim'))
      const answers = await Promise.all(rivals.map(({ store }, i) => attemptAcquire(store, key, claims[i] ?? '')))
      const grantedClaims = claims.filter((_, i) => isGranted(answers[i] as Answer))
      return grantedClaims.length > 0 ? grantedClaims : undefined
    })
    return { key, winners, rivals }
  }

  it.each([
    [
      'two of four nodes each',
      4,
      [
        [0, 1],
        [2, 3],
      ],
    ],
    ['one of three nodes each', 3, [[0], [1], [2]]],
    ['two, two and one of five nodes', 5, [[0, 1], [2, 3], [4]]],
  ] as const)('if clients get %s, one is granted and the other votes are undone', async (_, nodeCount, nearNodes) => {
    const { key, winners, rivals } = await splitVote(nodeCount, nearNodes)

    expect(winners).toHaveLength(1)
    const [winner] = winners
    await waitUntil("the losers' votes to be undone", async () => {
      const claims = await readClaims(rivals[0]?.nodes ?? [], key)
      return claims.every((claim) => claim === undefined || claim === winner)
    })
  })
})
