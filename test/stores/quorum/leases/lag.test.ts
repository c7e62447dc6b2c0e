// Orders of events in which a request overtakes another on one node, in virtual time.
import { expect, it } from 'vitest'
import { createLeases, type LeaseStore } from '../../../../src/index.js'
import { checkConformance, conformance } from '../../../../src/testing/index.js'
import { createVirtualQuorum, NODE_TIMEOUT_MS } from '../virtual-quorum.js'

const LATE_MS = 20

it('a refused claim whose vote was undone on a lagging node has ended, and the holder keeps the key', async () => {
  const { client, clock, holders } = createVirtualQuorum(3)
  const one = client()
  one.connections[0]?.next('acquire', { delayBeforeMs: LATE_MS })
  await one.acquireOrThrow('b')
  expect(await one.acquire('a')).toMatchObject({ because: 'held', holder: 'holder of b' })
  expect(await one.acquire('a')).toMatchObject({ because: 'ended', holder: '' })
  await clock.advance(LATE_MS)
  expect(await holders()).toEqual(['b', 'b', 'b'])
})

it('a waiting client whose claim has ended on a lagging node gets the key with a new claim', async () => {
  const { client, clock } = createVirtualQuorum(3)
  const [holder, waiter] = [client(), client()]
  holder.connections[0]?.next('acquire', { delayBeforeMs: LATE_MS })
  await holder.acquireOrThrow('b')
  const waiting = createLeases({ store: waiter.store, clock }).acquire('k')
  await clock.advance(2 * LATE_MS)
  await holder.release('b')
  const { grant } = await clock.advanceUntil(waiting)
  expect(grant.claim).not.toBe(waiter.connections[0]?.callsOf('acquire')[0]?.request.claim)
})

/** Runs `G1-keys-are-independent`. On one node, the acquire of claim a overtakes that of the holder b. */
async function overtaken(change: (store: LeaseStore) => LeaseStore): Promise<string> {
  const { client, clock } = createVirtualQuorum(3)
  const { store, connections: to } = client()
  to[0]?.next('acquire', {}, { delayBeforeMs: LATE_MS })
  const target = { store: change(store), passMs: (ms: number) => clock.advance(ms) }
  const cases = conformance.filter(({ id }) => id === 'G1-keys-are-independent')
  const [result] = await clock.advanceUntil(checkConformance(() => target, cases))
  return String(result?.outcome === 'failed' ? result.error : result?.outcome)
}

it('the conformance suite lets a quorum end a refused claim, but no other store', async () => {
  expect(await overtaken((store) => store)).toBe('passed')
  expect(await overtaken((store) => ({ ...store, name: 'custom' }))).toMatch(/should be refused \(held\).*"ended"/)
})

it('the conformance suite rejects a quorum that ends every refused claim', async () => {
  const outcome = await overtaken((store) => ({
    ...store,
    async acquire(request) {
      const answer = await store.acquire(request)
      return answer.is === 'held' ? { ...answer, because: 'ended' } : answer
    },
  }))
  expect(outcome).toMatch(/should be refused \(held\).*"ended"/)
})

/** Claim a holds the key on three nodes. Node 0 has granted it late, with a higher token than the majority. */
async function withHigherToken() {
  const { client, servers } = createVirtualQuorum(3)
  const { token } = await client().acquireOrThrow('a')
  const reader = client()
  await servers[0]?.connect().acquire(reader.makeAcquireRequest('a', { tokenFloor: token + 5 }))
  return { reader, token }
}

it.each(['inspect', 'revoke'] as const)(
  '%s shows the granted token, although a node with another responds first',
  async (operation) => {
    const { reader, token } = await withHigherToken()
    reader.connections[2]?.always(operation, { delayAfterMs: LATE_MS })
    expect((await reader.advanceUntilSettled(reader.store[operation]('k'))).answer).toMatchObject({ claim: 'a', token })
  },
)

it('inspect does not show a lease as revoked if a late revocation has reached only one node', async () => {
  const { client, servers } = createVirtualQuorum(3)
  const one = client()
  await one.acquireOrThrow('a')
  await servers[0]?.connect().revoke('k')
  one.connections[2]?.always('inspect', { delayAfterMs: LATE_MS })
  expect((await one.advanceUntilSettled(one.store.inspect('k'))).answer).toMatchObject({ claim: 'a', revoked: false })
})

it('if two nodes disagree about the token, only the first inspect waits for a hung third node', async () => {
  const { reader } = await withHigherToken()
  reader.hangConnections(2)
  expect(await reader.advanceUntilSettled(reader.store.inspect('k'))).toMatchObject({
    answer: { claim: 'a' },
    tookMs: NODE_TIMEOUT_MS,
  })
  expect(await reader.advanceUntilSettled(reader.store.inspect('k'))).toMatchObject({
    answer: { claim: 'a' },
    tookMs: 0,
  })
})
