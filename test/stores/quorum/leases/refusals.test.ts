// When a quorum's refusal is final, in virtual time. Callers with a single attempt must never all be refused a free key.
import { expect, it } from 'vitest'
import { createLeases } from '../../../../src/index.js'
import { type Fault, seededRandom } from '../../../../src/testing/index.js'
import { createVirtualQuorum, NODE_TIMEOUT_MS } from '../virtual-quorum.js'

const LATE_MS = 80
const CALL_TIMEOUT_MS = 2_000
const options = { ttlMs: 60_000, callTimeoutMs: CALL_TIMEOUT_MS, onEvent() {} }

/** Three processes call `tryHold` at once. Each reaches its own node first, with the given faults. */
async function splitVote(ownAcquire: Fault, ownRelease: Fault, seed: number) {
  const { clock, client } = createVirtualQuorum(3)
  const runs = [0, 1, 2].map((own) => {
    const random = seededRandom(10 * seed + own)
    const { store, connections: to } = client({ random })
    for (const [index, node] of to.entries()) if (index !== own) node.always('acquire', { delayBeforeMs: 1 })
    to[own]?.always('acquire', ownAcquire)
    to[own]?.always('release', ownRelease)
    const leases = createLeases({ ...options, store, clock, random, holder: `process ${own}` })
    return leases.tryHold('k', { minHoldMs: 30_000 }, () => {})
  })
  return (await clock.advanceUntil(Promise.all(runs))).filter(({ held }) => held).length
}

it.each<[string, Fault, Fault]>([
  ['each hears of its own vote late', { delayAfterMs: LATE_MS }, {}],
  ['the losers undo their votes late', {}, { delayBeforeMs: LATE_MS }],
])('one of three callers of tryHold runs the work after a split vote, although %s', async (_, acquire, release) => {
  for (let seed = 1; seed <= 10; seed++) expect(await splitVote(acquire, release, seed), `seed ${seed}`).toBe(1)
})

it.each([[[0, 0, 1, 1]], [[0, 1, 2]], [[0, 0, 1, 1, 2]]])(
  'when the nodes are nearest to the clients %j, the first round of a split vote has one winner',
  async (nearest) => {
    const { clock, client, holders } = createVirtualQuorum(nearest.length, undefined, { nodeTimeoutMs: 5_000 })
    const asked = [...new Set(nearest)].map((i) => {
      const one = client()
      for (const [index, node] of one.connections.entries())
        if (nearest[index] !== i) node.always('acquire', { delayBeforeMs: 60 })
      return one.store.acquire(one.makeAcquireRequest(`c${i}`))
    })
    const answers = await clock.advanceUntil(Promise.all(asked))
    const winners = answers.flatMap(({ is }, i) => (is === 'granted' ? [`c${i}`] : []))
    expect(winners).toHaveLength(1)
    expect([...new Set(await holders())].filter(Boolean)).toEqual(winners)
  },
)

/** Each node has the vote of the named rival, and all rivals have the same old token. `hung` nodes never respond. */
async function blocked(votes: readonly string[]) {
  const { clock, client, servers, holders } = createVirtualQuorum(votes.length)
  const one = client()
  for (const [index, vote] of votes.entries()) {
    if (vote === 'hung') one.hangConnections(index)
    else if (vote !== 'free') await servers[index]?.connect().acquire(one.makeAcquireRequest(vote))
  }
  await clock.advance(10)
  return { one, holders, leases: createLeases({ ...options, store: one.store, clock }) }
}

it.each([
  [['a', 'a', 'hung'], 0],
  [['a', 'b', 'c'], 0],
  [['a', 'b', 'hung'], NODE_TIMEOUT_MS],
  [['a', 'a', 'a', 'free', 'hung'], 0],
  [['a', 'a', 'b', 'free', 'hung'], NODE_TIMEOUT_MS],
])('with the votes %j, tryAcquire is refused after %i ms', async (votes, tookMs) => {
  const { one, leases } = await blocked(votes)
  expect(await one.advanceUntilSettled(leases.tryAcquire('k'))).toEqual({ answer: null, tookMs })
})

it('the split votes of crashed rivals delay a refusal by about one call timeout, and by few requests', async () => {
  const { one, leases, holders } = await blocked(['a', 'b', 'free'])
  const { answer, tookMs } = await one.advanceUntilSettled(leases.tryAcquire('k'))
  expect(answer).toBeNull()
  expect(tookMs).toBeGreaterThanOrEqual(CALL_TIMEOUT_MS)
  expect(tookMs).toBeLessThan(CALL_TIMEOUT_MS + NODE_TIMEOUT_MS)
  expect(one.connections[2]?.callsOf('acquire').length).toBeLessThan(15)
  expect(await holders()).toEqual(['a', 'b', undefined])
})

it('the loser of a split vote gets its answer only when its vote is undone', async () => {
  const { one, holders } = await blocked(['a', 'b', 'free'])
  one.connections[2]?.always('release', { delayBeforeMs: LATE_MS })
  expect(await one.acquire('loser')).toMatchObject({ because: 'ended' })
  expect(await holders()).toEqual(['a', 'b', undefined])
})
