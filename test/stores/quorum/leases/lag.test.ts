// @module-tag unit
// When one node lags, requests reach it in a different order than the other nodes. These tests force such orders in
// virtual time, and check the quorum's answers and how the conformance suite judges them.
import { expect, it } from 'vitest'
import { createLeases, type LeaseStore } from '../../../../src/index.js'
import { checkConformance, conformance } from '../../../../src/testing/index.js'
import { createVirtualQuorum, NODE_TIMEOUT_MS } from '../virtual-quorum.js'

const LATE_MS = 20

it('a refused claim whose vote was undone on a lagging node has ended, and the holder keeps the key', async () => {
  const { client, clock, holders } = createVirtualQuorum(3)
  const caller = client()
  caller.connections[0]?.next('acquire', { delayBeforeMs: LATE_MS })
  await caller.acquireOrThrow('b')

  // Claim a reaches node 0 before claim b does. It gets that vote, and gives it back when it is refused.
  expect(await caller.acquire('a')).toMatchObject({ because: 'held', holder: 'holder of b' })
  expect(await caller.acquire('a')).toMatchObject({ because: 'ended', holder: '' })

  await clock.advance(LATE_MS)
  expect(await holders()).toEqual(['b', 'b', 'b'])
})

it('a waiting client whose claim has ended on a lagging node gets the key with a new claim', async () => {
  const { client, clock } = createVirtualQuorum(3)
  const holder = client()
  const waiter = client()
  holder.connections[0]?.next('acquire', { delayBeforeMs: LATE_MS })
  await holder.acquireOrThrow('b')

  // The waiter's first claim reaches node 0 before the holder's does, and gives that vote back.
  const waiting = createLeases({ store: waiter.store, clock }).acquire('k')
  await clock.advance(2 * LATE_MS)
  await holder.release('b')
  const { grant } = await clock.advanceUntil(waiting)

  const firstClaim = waiter.connections[0]?.callsOf('acquire')[0]?.request.claim
  expect(grant.claim).not.toBe(firstClaim)
})

/**
 * Runs `G1-keys-are-independent`, and returns 'passed' or the error. On node 0, the acquire of claim a overtakes that
 * of the holder b.
 */
async function runCaseWithOvertaking(wrapStore: (store: LeaseStore) => LeaseStore): Promise<string> {
  const { client, clock } = createVirtualQuorum(3)
  const { store, connections } = client()
  connections[0]?.next('acquire', {}, { delayBeforeMs: LATE_MS })

  const target = { store: wrapStore(store), passMs: (ms: number) => clock.advance(ms) }
  const cases = conformance.filter(({ id }) => id === 'G1-keys-are-independent')
  const [result] = await clock.advanceUntil(checkConformance(() => target, cases))
  return String(result?.outcome === 'failed' ? result.error : result?.outcome)
}

it('the conformance suite lets a quorum end a refused claim, but no other store', async () => {
  expect(await runCaseWithOvertaking((store) => store)).toBe('passed')
  expect(await runCaseWithOvertaking((store) => ({ ...store, name: 'custom' }))).toMatch(
    /should be refused \(held\).*"ended"/,
  )
})

it('the conformance suite rejects a quorum that ends every refused claim', async () => {
  const outcome = await runCaseWithOvertaking((store) => ({
    ...store,
    async acquire(request) {
      const answer = await store.acquire(request)
      return answer.is === 'held' ? { ...answer, because: 'ended' } : answer
    },
  }))

  expect(outcome).toMatch(/should be refused \(held\).*"ended"/)
})

/** Claim a holds the key on three nodes. Node 0 has granted it late, with a higher token than the majority. */
async function setUpHigherToken() {
  const { client, servers } = createVirtualQuorum(3)
  const { token } = await client().acquireOrThrow('a')
  const reader = client()
  await servers[0]?.connect().acquire(reader.makeAcquireRequest('a', { tokenFloor: token + 5 }))
  return { reader, token }
}

it.each(['inspect', 'revoke'] as const)(
  '%s shows the granted token, although a node with a higher token responds first',
  async (operation) => {
    const { reader, token } = await setUpHigherToken()
    reader.connections[2]?.always(operation, { delayAfterMs: LATE_MS })

    const { answer } = await reader.advanceUntilSettled(reader.store[operation]('k'))

    expect(answer).toMatchObject({ claim: 'a', token })
  },
)

it('inspect does not show a lease as revoked if a late revocation has reached only one node', async () => {
  const { client, servers } = createVirtualQuorum(3)
  const caller = client()
  await caller.acquireOrThrow('a')
  await servers[0]?.connect().revoke('k')
  // Node 2 replies late, so the first majority consists of nodes 0 and 1, which disagree about the revocation.
  caller.connections[2]?.always('inspect', { delayAfterMs: LATE_MS })

  const { answer } = await caller.advanceUntilSettled(caller.store.inspect('k'))

  expect(answer).toMatchObject({ claim: 'a', revoked: false })
})

it('if two nodes disagree about the token, only the first inspect waits for a hung third node', async () => {
  const { reader } = await setUpHigherToken()
  reader.hangConnections(2)

  const first = await reader.advanceUntilSettled(reader.store.inspect('k'))
  const second = await reader.advanceUntilSettled(reader.store.inspect('k'))

  expect(first).toMatchObject({ answer: { claim: 'a' }, tookMs: NODE_TIMEOUT_MS })
  expect(second).toMatchObject({ answer: { claim: 'a' }, tookMs: 0 })
})
