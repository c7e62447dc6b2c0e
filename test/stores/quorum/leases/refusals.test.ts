// @module-tag unit
// When a quorum may refuse an acquire, and how long that takes, in virtual time. Callers that make a single attempt
// must never all be refused a free key.
import { expect, it } from 'vitest'
import { createLeases } from '../../../../src/index.js'
import { type Fault, seededRandom } from '../../../../src/testing/index.js'
import { createVirtualQuorum, NODE_TIMEOUT_MS } from '../virtual-quorum.js'

const LATE_MS = 80
const CALL_TIMEOUT_MS = 2_000
const LEASES_OPTIONS = { ttlMs: 60_000, callTimeoutMs: CALL_TIMEOUT_MS }

/**
 * Three processes call `tryHold` concurrently, and split the vote, because each reaches a different node first. The
 * faults apply to that nearest node. Returns how many of the processes ran their work.
 */
async function countHoldersAfterSplit(acquireFault: Fault, releaseFault: Fault, seed: number) {
  const { clock, client } = createVirtualQuorum(3)
  const runs = [0, 1, 2].map((nearestNode) => {
    const random = seededRandom(10 * seed + nearestNode)
    const { store, connections } = client({ random })
    for (const [index, connection] of connections.entries())
      if (index !== nearestNode) connection.always('acquire', { delayBeforeMs: 1 })
    connections[nearestNode]?.always('acquire', acquireFault)
    connections[nearestNode]?.always('release', releaseFault)

    const leases = createLeases({ ...LEASES_OPTIONS, store, clock, random, holder: `process ${nearestNode}` })
    // `minHoldMs` keeps the key held after the work, so that a slower process cannot get it as well.
    return leases.tryHold('k', { minHoldMs: 30_000 }, () => {})
  })
  return (await clock.advanceUntil(Promise.all(runs))).filter(({ held }) => held).length
}

it.each<[string, Fault, Fault]>([
  ['each learns of its own vote late', { delayAfterMs: LATE_MS }, {}],
  ['the losers undo their votes late', {}, { delayBeforeMs: LATE_MS }],
])(
  'one of three callers of tryHold runs the work after a split vote, although %s',
  async (_, acquireFault, releaseFault) => {
    for (let seed = 1; seed <= 10; seed++)
      expect(await countHoldersAfterSplit(acquireFault, releaseFault, seed), `seed ${seed}`).toBe(1)
  },
)

// Each list has an entry for each node: the number of the client that reaches this node first.
it.each([[[0, 0, 1, 1]], [[0, 1, 2]], [[0, 0, 1, 1, 2]]])(
  'when the nodes are nearest to the clients %j, the first round of a split vote has one winner',
  async (nearestClientByNode) => {
    const { clock, client, holders } = createVirtualQuorum(nearestClientByNode.length, undefined, {
      nodeTimeoutMs: 5_000,
    })

    const acquires = [...new Set(nearestClientByNode)].map((clientIndex) => {
      const rival = client()
      for (const [nodeIndex, connection] of rival.connections.entries())
        if (nearestClientByNode[nodeIndex] !== clientIndex) connection.always('acquire', { delayBeforeMs: 60 })
      return rival.store.acquire(rival.makeAcquireRequest(`c${clientIndex}`))
    })
    const answers = await clock.advanceUntil(Promise.all(acquires))

    const winners = answers.flatMap(({ is }, i) => (is === 'granted' ? [`c${i}`] : []))
    expect(winners).toHaveLength(1)
    expect([...new Set(await holders())].filter(Boolean)).toEqual(winners)
  },
)

/**
 * `votes` has an entry for each node: the rival claim that it has granted, 'free', or 'hung' if it never responds. All
 * rivals have the same token, which is smaller than the contender's will be.
 */
async function setUpVotes(votes: readonly string[]) {
  const { clock, client, servers, holders } = createVirtualQuorum(votes.length)
  const contender = client()
  for (const [index, vote] of votes.entries()) {
    if (vote === 'hung') contender.hangConnections(index)
    else if (vote !== 'free') await servers[index]?.connect().acquire(contender.makeAcquireRequest(vote))
  }
  await clock.advance(10)
  return { contender, holders, leases: createLeases({ ...LEASES_OPTIONS, store: contender.store, clock }) }
}

it.each([
  [['a', 'a', 'hung'], 0],
  [['a', 'b', 'c'], 0],
  [['a', 'b', 'hung'], NODE_TIMEOUT_MS],
  [['a', 'a', 'a', 'free', 'hung'], 0],
  [['a', 'a', 'b', 'free', 'hung'], NODE_TIMEOUT_MS],
])('with the votes %j, tryAcquire is refused after %i ms', async (votes, tookMs) => {
  const { contender, leases } = await setUpVotes(votes)

  expect(await contender.advanceUntilSettled(leases.tryAcquire('k'))).toEqual({ answer: null, tookMs })
})

it('the split votes of crashed rivals delay a refusal by about one call timeout, and cause few requests', async () => {
  const { contender, leases, holders } = await setUpVotes(['a', 'b', 'free'])

  const { answer, tookMs } = await contender.advanceUntilSettled(leases.tryAcquire('k'))

  expect(answer).toBeNull()
  expect(tookMs).toBeGreaterThanOrEqual(CALL_TIMEOUT_MS)
  expect(tookMs).toBeLessThan(CALL_TIMEOUT_MS + NODE_TIMEOUT_MS)
  expect(contender.connections[2]?.callsOf('acquire').length).toBeLessThan(15)
  expect(await holders()).toEqual(['a', 'b', undefined])
})

it('the loser of a split vote gets its answer only when its vote is undone', async () => {
  const { contender, holders } = await setUpVotes(['a', 'b', 'free'])
  // The contender gets only the vote of node 2. Its release is delayed, so an early answer would leave it visible.
  contender.connections[2]?.always('release', { delayBeforeMs: LATE_MS })

  expect(await contender.acquire('loser')).toMatchObject({ because: 'ended' })
  expect(await holders()).toEqual(['a', 'b', undefined])
})
