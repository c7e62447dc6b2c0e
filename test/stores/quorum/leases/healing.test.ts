// @module-tag unit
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
