// Failure scenarios on real masters. The quorum must pass each, and a naive quorum with the matching flaw must fail it.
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
const ask = (store: LeaseStore, key: string, claim: string, ttlMs = HOUR_MS): Promise<Answer> =>
  store.acquire(makeAcquireRequest(key, claim, { ttlMs })).catch((error: Error) => error)
const isGranted = (answer: Answer) => !(answer instanceof Error) && answer.is === 'granted'

const quorums = QuorumFixture.forSuite(5)
const reach = async (make: QuorumFactory, nodeTimeoutMs: number, nodes = 5): Promise<QuorumConnection> => {
  const made = await quorums.connect({ nodeTimeoutMs }, quorums.masters.ports.slice(0, nodes), make)
  for (const node of made.nodes) await node.inspect('warm-up')
  await ask(made.store, uniqueName('warm-up'), 'warm-up')
  return made
}
const cut = ({ proxies }: QuorumConnection, ...indexes: number[]) => {
  for (const index of indexes) proxies[index]?.hang()
}

interface Scenario {
  readonly title: string
  readonly flaw: keyof typeof KNOWN_FLAWS
  /** Whether it restarts masters. The other scenarios only disturb their own proxies, and run side by side. */
  readonly restarts?: boolean
  run(make: QuorumFactory): Promise<void>
}

const scenarios: Scenario[] = [
  {
    title: 'the network splits into two and three nodes, and the two are no majority',
    flaw: 'counts over the servers that answer',
    async run(make) {
      const [one, two] = [await reach(make, 4_000), await reach(make, 10_000)]
      cut(one, 2, 3, 4)
      cut(two, 0, 1)
      const key = uniqueName()
      expect(isGranted(await ask(one.store, key, 'a'))).toBe(false)
      expect(isGranted(await ask(two.store, key, 'b'))).toBe(true)
    },
  },
  {
    title: 'two of four nodes are no majority, three are',
    flaw: 'a majority is half',
    async run(make) {
      const [one, two] = [await reach(make, 4_000, 4), await reach(make, 4_000, 4)]
      cut(one, 0, 1)
      cut(two, 2, 3)
      const key = uniqueName()
      const answers = [await ask(one.store, key, 'a'), await ask(two.store, key, 'b')]
      expect(answers.filter(isGranted)).toEqual([])
      const three = await reach(make, 10_000, 4)
      cut(three, 3)
      expect(isGranted(await ask(three.store, uniqueName(), 'c'))).toBe(true)
    },
  },
  {
    title: 'the votes of a claim without a majority are undone before they expire',
    flaw: 'withdraws nothing',
    async run(make) {
      const [holder, other] = [await reach(make, 10_000), await reach(make, 10_000)]
      const key = uniqueName()
      cut(holder, 3, 4)
      expect(isGranted(await ask(holder.store, key, 'holder'))).toBe(true)
      for (const index of [0, 1, 2]) other.proxies[index]?.slow(100, 'toClient') // the votes of 3 and 4 come first
      expect(await ask(other.store, key, 'other')).toMatchObject({ is: 'held' })
      await waitUntil('nothing of it', async () => !(await readClaims(other.nodes, key)).includes('other'), 10_000)
    },
  },
  {
    title: 'after nodes disagreed about a token, any later majority grants a greater one',
    flaw: 'writes nothing back',
    async run(make) {
      const one = await reach(make, 10_000, 3)
      const key = uniqueName()
      const far = 2 ** 52
      await one.nodes[0]?.acquire(makeAcquireRequest(key, 'x', { tokenFloor: far }))
      await one.nodes[0]?.withdraw(key, 'x')
      one.proxies[2]?.hang()
      const first = await acquireOrThrow(one.store, key, 'a')
      expect(first).toBeGreaterThan(far)
      await one.store.release(makeGrant(key, 'a', first))
      const two = await reach(make, 10_000, 3)
      two.proxies[0]?.hang()
      await waitUntil('the release', async () => (await two.nodes[1]?.inspect(key))?.state === 'free')
      expect(await acquireOrThrow(two.store, key, 'b')).toBeGreaterThan(first)
    },
  },
  {
    title: 'a majority that answers after 120 % of the ttl is a failure',
    flaw: 'never looks at the time',
    async run(make) {
      const one = await reach(make, 10_000)
      for (const proxy of one.proxies.slice(0, 3)) proxy.slow(600, 'toClient')
      expect(await ask(one.store, uniqueName(), 'a', 500)).toMatchObject({ code: 'STORE_ERROR' })
    },
  },
  {
    title: 'a node that hangs is not waited for',
    flaw: 'waits for all',
    async run(make) {
      const one = await reach(make, 12_000)
      cut(one, 1)
      const startMs = systemClock.monoMs()
      expect(isGranted(await ask(one.store, uniqueName(), 'a'))).toBe(true)
      expect(systemClock.monoMs() - startMs).toBeLessThan(10_000) // not one node timeout
    },
  },
  {
    title: 'a lease that a majority has lost is not restored',
    flaw: 'heals whatever the others say',
    restarts: true,
    async run(make) {
      const one = await reach(make, 10_000)
      const key = uniqueName()
      await acquireOrThrow(one.store, key, 'a')
      await waitUntil('the grant everywhere', async () =>
        (await readClaims(one.nodes, key)).every((claim) => claim === 'a'),
      )
      for (const index of [0, 1, 2]) {
        await quorums.masters.at(index).kill()
        await quorums.masters.at(index).start()
      }
      const [outcome] = await waitUntil('an answer', async () => {
        const outcomes = await one.store.renew([{ key, claim: 'a', ttlMs: HOUR_MS }]).catch(() => [])
        return outcomes[0]?.is === 'unknown' ? undefined : outcomes
      })
      expect(outcome).toMatchObject({ is: 'lost' })
      await realSleep(100) // time for any healing in the background
      expect(await readClaims(one.nodes.slice(0, 3), key)).toEqual([undefined, undefined, undefined])
    },
  },
]

for (const { title, flaw, restarts = false, run } of scenarios) {
  const options = { concurrent: !restarts }

  it(`on real masters, ${title}`, options, () => run(quorumStore))

  it(`a naive quorum passes without a flaw: ${title}`, options, () => run(createNaiveQuorumFactory(NO_FLAWS)))

  it(`a naive quorum fails with the matching flaw: ${title}`, options, async ({ expect }) => {
    await expect(run(createNaiveQuorumFactory({ ...NO_FLAWS, ...KNOWN_FLAWS[flaw] }))).rejects.toThrow()
  })
}

describe('clients that ask at the same moment', () => {
  /** Each client is near some nodes and far from the others, so the vote is split. */
  async function split(masters: number, parts: readonly (readonly number[])[]) {
    const rivals = await Promise.all(parts.map(() => reach(quorumStore, 10_000, masters)))
    for (const [i, { proxies }] of rivals.entries())
      for (const [index, proxy] of proxies.entries()) if (!parts[i]?.includes(index)) proxy.slow(60, 'toServer')
    const key = uniqueName()
    // Whether the first round has a winner depends on timing. refusals.test.ts checks that in virtual time.
    const winners = await waitUntil('a winner', async () => {
      const claims = rivals.map(() => uniqueName('claim'))
      const answers = await Promise.all(rivals.map(({ store }, i) => ask(store, key, claims[i] ?? '')))
      const granted = claims.filter((_, i) => isGranted(answers[i] as Answer))
      return granted.length > 0 ? granted : undefined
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
  ] as const)('%s: one client is granted, and the votes of the others are undone', async (_, masters, parts) => {
    const { key, winners, rivals } = await split(masters, parts)
    expect(winners).toHaveLength(1)
    const [winner] = winners
    await waitUntil('one claim at a majority', async () => {
      const claims = await readClaims(rivals[0]?.nodes ?? [], key)
      return claims.every((claim) => claim === undefined || claim === winner)
    })
  })
})
