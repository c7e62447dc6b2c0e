// Nodes that lack a lease get it again, even while rivals keep asking for the key, so that the next loss does no harm.
import { describe, expect, it } from 'vitest'
import { createLeases, type Lease } from '../../../../src/index.js'
import { memoryStore } from '../../../../src/stores/memory/index.js'
import { quorumStore } from '../../../../src/stores/quorum/index.js'
import { faultyStore, VirtualClock } from '../../../../src/testing/index.js'
import { createVirtualQuorum, NODE_TIMEOUT_MS, TTL_MS, type VirtualClient } from '../virtual-quorum.js'

const LATENCY_MS = 5

/** Rivals that ask again as soon as they are refused, over a slow network. So a free node is nearly always taken. */
function contend(rivals: readonly VirtualClient[]) {
  let on = true
  const granted: string[] = []
  const ask = async (one: VirtualClient, name: string) => {
    for (const to of one.connections) to.always('any', { delayBeforeMs: LATENCY_MS, delayAfterMs: LATENCY_MS })
    for (let round = 0; on; round++) {
      const claim = `${name}.${round}`
      const answer = await one.store.acquire(one.makeAcquireRequest(claim)).catch(() => undefined)
      if (answer?.is !== 'granted') continue
      granted.push(claim)
      return
    }
  }
  const asking = rivals.map((one, i) => ask(one, `c${i}`))
  return {
    granted,
    stop: () => {
      on = false
      return Promise.all(asking)
    },
  }
}

describe('nodes that restart empty, one after the other, while others ask for the lease', () => {
  it.each([1, 3])(
    'with %i rivals, each node is healed soon after the next renewal, and no rival gets the lease',
    async (count) => {
      const { client, clock, servers, holders } = createVirtualQuorum(3)
      const leases = createLeases({ store: client().store, clock, ttlMs: 2_000, renewEveryMs: 1_000 })
      const lease: Lease = await clock.advanceUntil(leases.acquire('k'))
      const { claim } = lease.grant
      await clock.advance(1)
      const competition = contend(Array.from({ length: count }, () => client()))
      for (const index of [0, 1, 2]) {
        servers[index]?.restartEmpty()
        await clock.advance(1_000 + NODE_TIMEOUT_MS)
        expect(await holders()).toEqual([claim, claim, claim])
      }
      expect(competition.granted).toEqual([])
      expect(lease.held).toBe(true)
      await clock.advanceUntil(competition.stop())
    },
  )
})

describe('a claim whose vote was undone on a node', () => {
  it('the client continues with a new claim, so that its lease includes every node', async () => {
    const { client, clock, servers, holders } = createVirtualQuorum(3)
    const holder = client()
    await holder.acquireOrThrow('a')
    await clock.advance(1)
    servers[0]?.restartEmpty()
    const leases = createLeases({ store: client().store, clock, ttlMs: TTL_MS })
    const waiting = leases.acquire('k', { waitMs: 5 * TTL_MS })
    await clock.advance(TTL_MS / 2) // node 0 has voted for the waiter, and the votes were undone
    await holder.release('a')
    const lease = await clock.advanceUntil(waiting)
    await clock.advance(1)
    expect(await holders()).toEqual(Array(3).fill(lease.grant.claim))
    await clock.advanceUntil(lease.release())
  })

  it('undone votes do not make the client poll more often', async () => {
    const clock = new VirtualClock()
    const nodes = [0, 1, 2].map(() => faultyStore(memoryStore({ clock }), { clock }))
    const store = quorumStore(nodes, { clock })
    await store.acquire({ key: 'k', claim: 'a', holder: 'a', ttlMs: 60_000 })
    await clock.advance(1)
    await nodes[0]?.withdraw('k', 'a') // lags behind from here on
    const leases = createLeases({ store, clock })
    const waiting = leases.acquire('k', { waitMs: 10_000 }).catch((error) => error.code)
    await clock.advance(100)
    const before = nodes[1]?.callsOf('acquire').length ?? 0
    expect(await clock.advanceUntil(waiting)).toBe('LEASE_HELD')
    expect((nodes[1]?.callsOf('acquire').length ?? 0) - before).toBeLessThan(25)
    await clock.advanceUntil(leases.close())
  })
})

describe('leases of ten years that replace each other', () => {
  const ttlMs = 3_650 * 86_400_000

  it('a node that missed one replacement gets the next, so that another node may fail', async () => {
    const { client, clock, holders } = createVirtualQuorum(3)
    await client().acquireOrThrow('0', { ttlMs })
    for (const down of [0, 1, 2]) {
      const cutOff = client()
      cutOff.connections[down]?.always('any', { dropBefore: 'error' })
      await cutOff.acquireOrThrow(`missed by ${down}`, { ttlMs, replaces: `${down}` })
      await clock.advance(1_000)
      await client().acquireOrThrow(`${down + 1}`, { ttlMs, replaces: `missed by ${down}` })
      await clock.advance(1_000)
      expect(await holders()).toEqual(Array(3).fill(`${down + 1}`))
    }
  })

  it('healing of a replaced lease leaves the newer one alone, and stops', async () => {
    const { client, clock, holders } = createVirtualQuorum(3)
    const first = client()
    first.connections[0]?.next('acquire', { dropBefore: 'error' })
    await first.acquireOrThrow('old', { ttlMs })
    await clock.advance(2)
    await client().acquireOrThrow('new', { ttlMs, replaces: 'old' })
    await clock.advance(10_000)
    expect([await holders(), clock.pending]).toEqual([['new', 'new', 'new'], 0])
  })

  it('healing does not replace a short lease on a node, but waits for its end', async () => {
    const { client, clock, servers, holders } = createVirtualQuorum(3)
    const one = client()
    await servers[0]?.connect().acquire(one.makeAcquireRequest('short'))
    one.connections[0]?.next('acquire', { dropBefore: 'error' })
    await clock.advance(1_000)
    await one.acquireOrThrow('long', { ttlMs })
    await clock.advance(1_000)
    expect(await holders()).toEqual(['short', 'long', 'long'])
    await clock.advance(3 * TTL_MS)
    expect(await holders()).toEqual(['long', 'long', 'long'])
  })

  it('healing does not replace its own claim on a node that has it with a smaller token', async () => {
    const { client, clock, servers, holders } = createVirtualQuorum(3)
    const one = client()
    await servers[0]?.connect().acquire(one.makeAcquireRequest('a', { ttlMs }))
    one.connections[0]?.next('acquire', { dropBefore: 'error' })
    await clock.advance(1_000)
    const { token } = await one.acquireOrThrow('a', { ttlMs })
    await clock.advance(1_000)
    expect(await holders()).toEqual(['a', 'a', 'a'])
    expect(await servers[0]?.inspect()).toMatchObject({ token, changes: 1 })
  })
})
