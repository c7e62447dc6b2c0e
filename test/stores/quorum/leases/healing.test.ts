// Healing copies a lease to the nodes that are missing it, so that the lease survives the loss of another node. It must
// work even while rivals keep asking for the key. These tests run in virtual time.
import { describe, expect, it } from 'vitest'
import { createLeases, type Lease } from '../../../../src/index.js'
import { memoryStore } from '../../../../src/stores/memory/index.js'
import { quorumStore } from '../../../../src/stores/quorum/index.js'
import { faultyStore, VirtualClock } from '../../../../src/testing/index.js'
import { createVirtualQuorum, NODE_TIMEOUT_MS, TTL_MS, type VirtualClient } from '../virtual-quorum.js'

const LATENCY_MS = 5

/** The rivals retry as soon as they are refused, over a slow network, so they nearly always occupy a free node. */
function startRivals(rivals: readonly VirtualClient[]) {
  let isRunning = true
  const grantedClaims: string[] = []

  const retryUntilGranted = async (rival: VirtualClient, name: string) => {
    for (const connection of rival.connections)
      connection.always('any', { delayBeforeMs: LATENCY_MS, delayAfterMs: LATENCY_MS })
    for (let round = 0; isRunning; round++) {
      const claim = `${name}.${round}`
      const answer = await rival.store.acquire(rival.makeAcquireRequest(claim)).catch(() => undefined)
      if (answer?.is !== 'granted') continue
      grantedClaims.push(claim)
      return
    }
  }

  const retryLoops = rivals.map((rival, i) => retryUntilGranted(rival, `c${i}`))
  return {
    grantedClaims,
    stop: () => {
      isRunning = false
      return Promise.all(retryLoops)
    },
  }
}

describe('nodes that restart empty one after the other, while rivals ask for the key', () => {
  it.each([1, 3])(
    'with %i rivals, each node is healed soon after the next renewal, and no rival gets the lease',
    async (rivalCount) => {
      const { client, clock, servers, holders } = createVirtualQuorum(3)
      const renewEveryMs = 1_000
      const leases = createLeases({ store: client().store, clock, ttlMs: 2_000, renewEveryMs })
      const lease: Lease = await clock.advanceUntil(leases.acquire('k'))
      const { claim } = lease.grant
      await clock.advance(1)
      const rivals = startRivals(Array.from({ length: rivalCount }, () => client()))

      for (const index of [0, 1, 2]) {
        servers[index]?.restartEmpty()
        await clock.advance(renewEveryMs + NODE_TIMEOUT_MS)
        expect(await holders()).toEqual([claim, claim, claim])
      }

      expect(rivals.grantedClaims).toEqual([])
      expect(lease.held).toBe(true)
      await clock.advanceUntil(rivals.stop())
    },
  )
})

describe('a claim whose vote was undone on a node', () => {
  it('a waiter whose vote was undone continues with a new claim, so that its lease includes every node', async () => {
    const { client, clock, servers, holders } = createVirtualQuorum(3)
    const holder = client()
    await holder.acquireOrThrow('a')
    await clock.advance(1)
    servers[0]?.restartEmpty()

    // The empty node votes for the waiter, which gives the vote back. That node refuses the same claim from then on.
    const leases = createLeases({ store: client().store, clock, ttlMs: TTL_MS })
    const waiting = leases.acquire('k', { waitMs: 5 * TTL_MS })
    await clock.advance(TTL_MS / 2)
    await holder.release('a')
    const lease = await clock.advanceUntil(waiting)
    await clock.advance(1)

    expect(await holders()).toEqual(Array(3).fill(lease.grant.claim))
    await clock.advanceUntil(lease.release())
  })

  it('undone votes do not make a waiter poll more often', async () => {
    const clock = new VirtualClock()
    const nodes = [0, 1, 2].map(() => faultyStore(memoryStore({ clock }), { clock }))
    const store = quorumStore(nodes, { clock })
    await store.acquire({ key: 'k', claim: 'a', holder: 'a', ttlMs: 60_000 })
    await clock.advance(1)
    await nodes[0]?.withdraw('k', 'a') // From now on, node 0 votes for each new claim of the waiter.
    const countAcquires = () => nodes[1]?.callsOf('acquire').length ?? 0

    const leases = createLeases({ store, clock })
    const errorCode = leases.acquire('k', { waitMs: 10_000 }).catch((error) => error.code)
    await clock.advance(100)
    const acquiresBefore = countAcquires()

    expect(await clock.advanceUntil(errorCode)).toBe('LEASE_HELD')
    expect(countAcquires() - acquiresBefore).toBeLessThan(25)
    await clock.advanceUntil(leases.close())
  })
})

// A lease with a TTL of years stores a value, such as a schedule's last run. Each update replaces its claim.
describe('data leases', () => {
  const ttlMs = 3_650 * 86_400_000 // ten years

  it('a node that missed one update of a data lease gets the next, so that another node may fail', async () => {
    const { client, clock, holders } = createVirtualQuorum(3)
    await client().acquireOrThrow('0', { ttlMs })

    for (const downNode of [0, 1, 2]) {
      const currentClaim = `${downNode}`
      const missedClaim = `missed by ${downNode}`
      const nextClaim = `${downNode + 1}`

      const partitionedClient = client()
      partitionedClient.connections[downNode]?.always('any', { dropBefore: 'error' })
      await partitionedClient.acquireOrThrow(missedClaim, { ttlMs, replaces: currentClaim })
      await clock.advance(1_000)
      await client().acquireOrThrow(nextClaim, { ttlMs, replaces: missedClaim })
      await clock.advance(1_000)

      expect(await holders()).toEqual(Array(3).fill(nextClaim))
    }
  })

  it('healing of a data lease that was replaced leaves the newer lease alone, and stops', async () => {
    const { client, clock, holders } = createVirtualQuorum(3)
    const oldWriter = client()
    oldWriter.connections[0]?.next('acquire', { dropBefore: 'error' })
    await oldWriter.acquireOrThrow('old', { ttlMs })

    // The lease is replaced before its healing starts, which is 50 ms after the grant.
    await clock.advance(2)
    await client().acquireOrThrow('new', { ttlMs, replaces: 'old' })
    await clock.advance(10_000)

    expect(await holders()).toEqual(['new', 'new', 'new'])
    expect(clock.pending, 'pending timers').toBe(0)
  })

  it('healing of a data lease does not replace an ordinary lease on a node, but waits for its expiry', async () => {
    const { client, clock, servers, holders } = createVirtualQuorum(3)
    const writer = client()
    await servers[0]?.connect().acquire(writer.makeAcquireRequest('short'))
    writer.connections[0]?.next('acquire', { dropBefore: 'error' })
    await clock.advance(1_000)

    await writer.acquireOrThrow('long', { ttlMs })
    await clock.advance(1_000)
    expect(await holders()).toEqual(['short', 'long', 'long'])

    await clock.advance(3 * TTL_MS)
    expect(await holders()).toEqual(['long', 'long', 'long'])
  })

  it('healing raises the token of a node that has the same claim, instead of replacing that claim', async () => {
    const { client, clock, servers, holders } = createVirtualQuorum(3)
    const writer = client()
    // Tokens follow the clock, so node 0 has claim a with a smaller token than the majority will grant.
    await servers[0]?.connect().acquire(writer.makeAcquireRequest('a', { ttlMs }))
    writer.connections[0]?.next('acquire', { dropBefore: 'error' })
    await clock.advance(1_000)

    const { token } = await writer.acquireOrThrow('a', { ttlMs })
    await clock.advance(1_000)

    expect(await holders()).toEqual(['a', 'a', 'a'])
    expect(await servers[0]?.inspect()).toMatchObject({ token, changes: 1 })
  })
})
