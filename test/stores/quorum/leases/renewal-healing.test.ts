// @module-tag unit
// After a majority has renewed a lease, healing copies it to the nodes that have lost it, but only while the lease
// lasts. These tests run in virtual time. healing.test.ts covers healing under contention.
import { describe, expect, it } from 'vitest'
import { createVirtualQuorum, NODE_TIMEOUT_MS, readToken, TTL_MS } from '../virtual-quorum.js'

describe('healing after a renewal', () => {
  it('a node that restarted empty gets the lease and its token at the next renewal', async () => {
    const { client, servers, holders, clock } = createVirtualQuorum(3)
    const holder = client()
    const grant = await holder.acquireOrThrow('a', { meta: { job: 1 } })
    servers[1]?.restartEmpty()

    expect(await holder.renew('a')).toBe('renewed')
    await clock.advance(1)

    expect(await holders()).toEqual(['a', 'a', 'a'])
    expect(await servers[1]?.inspect()).toMatchObject({ token: grant.token, holder: 'holder of a', meta: { job: 1 } })

    // After healing, the lease survives the loss of another node.
    servers[0]?.restartEmpty()
    expect(await client().acquire('b')).toMatchObject({ is: 'held', holder: 'holder of a' })
    expect(await holder.renew('a')).toBe('renewed')
  })

  it('no node is healed without a renewal by a majority, or after the lease has ended', async () => {
    const { client, servers, clock } = createVirtualQuorum(5)
    const holder = client()
    await holder.acquireOrThrow('a')
    servers[0]?.restartEmpty()

    holder.hangConnections(2, 3, 4)
    expect(await holder.renew('a')).toBe('unknown')
    await clock.advance(1)
    expect(await servers[0]?.holder()).toBeUndefined()

    // This renewal succeeds, but node 0 reports the missing lease only after the release.
    holder.healConnections(2, 3, 4)
    holder.connections[0]?.next('renew', { delayAfterMs: NODE_TIMEOUT_MS / 2 })
    expect(await holder.renew('a')).toBe('renewed')
    expect(await holder.release('a')).toBe('released')
    await clock.advance(NODE_TIMEOUT_MS)
    expect(await servers[0]?.holder()).toBeUndefined()
  })

  it('a healing request that arrives after the lease has expired is undone', async () => {
    const { client, servers, clock } = createVirtualQuorum(3)
    const holder = client({ nodeTimeoutMs: 2 * TTL_MS })
    await holder.acquireOrThrow('a')
    servers[1]?.restartEmpty()
    // Healing is sent as an acquire. It reaches node 1 half a TTL after the expiry, but before its timeout.
    holder.connections[1]?.always('acquire', { delayBeforeMs: 1.5 * TTL_MS })

    expect(await holder.renew('a')).toBe('renewed')
    await clock.advance(1.6 * TTL_MS)

    expect(await servers[1]?.inspect()).toMatchObject({ state: 'free', changes: 1 })
  })

  it('a queued healing request is dropped when its lease is released', async () => {
    const { client, servers, clock } = createVirtualQuorum(3)
    const holder = client()
    // A node gets 16 healing requests at a time, so those of the last four keys are queued.
    const keys = Array.from({ length: 20 }, (_, i) => `k${i}`)
    for (const key of keys) await holder.store.acquire(holder.makeAcquireRequest('a', { key }))
    servers[1]?.restartEmpty()
    holder.connections[1]?.always('acquire', { delayBeforeMs: 10 })

    await holder.store.renew(keys.map((key) => ({ key, claim: 'a', ttlMs: TTL_MS })))
    await holder.store.release({ key: 'k19', claim: 'a', token: 1, holder: 'a' })
    await clock.advance(1_000)

    // Each key was sent once for its grant, and a healed key once more.
    const sentKeys = holder.connections[1]?.callsOf('acquire').map(({ request }) => request.key) ?? []
    expect(sentKeys.filter((key) => key === 'k18')).toHaveLength(2)
    expect(sentKeys.filter((key) => key === 'k19')).toHaveLength(1)
  })

  it('healing does not take a node from a rival, and skips a revoked lease', async () => {
    const { client, servers, clock, holders } = createVirtualQuorum(3)
    const holder = client()
    await holder.acquireOrThrow('a')

    servers[1]?.restartEmpty()
    await servers[1]?.connect().acquire(holder.makeAcquireRequest('x'))
    expect(await holder.renew('a')).toBe('renewed')
    await clock.advance(1)
    expect(await holders()).toEqual(['a', 'x', 'a'])

    servers[1]?.restartEmpty()
    expect((await holder.advanceUntilSettled(holder.store.revoke('k'))).answer).toMatchObject({ claim: 'a' })
    expect(await holder.renew('a')).toBe('lost: revoked')
    await clock.advance(1)
    expect(await servers[1]?.holder()).toBeUndefined()

    // The revoked lease stays until it expires, so that its holder has time to stop.
    expect(await client().acquire('b')).toMatchObject({ is: 'held' })
  })

  it('an adopted lease is healed with the greatest token of a majority, which is read only once', async () => {
    const { client, servers, holders, clock } = createVirtualQuorum(5)
    const holder = client()
    holder.hangConnections(4)
    const grant = await holder.acquireOrThrow('a', { meta: { job: 1 }, tokenFloor: 2 ** 51 })
    // This node has a smaller token for the claim, as if only the first round had reached it.
    await servers[4]?.connect().acquire(holder.makeAcquireRequest('a', { tokenFloor: 1, meta: { job: 1 } }))
    // The adopter renews a lease that it did not acquire, so it must read the token from the nodes.
    const adopter = client()

    servers[0]?.restartEmpty()
    expect(await adopter.renew('a')).toBe('renewed')
    await clock.advance(1)
    expect(await holders()).toEqual(['a', 'a', 'a', 'a', 'a'])
    expect(await servers[0]?.inspect()).toMatchObject({ token: grant.token, holder: 'holder of a', meta: { job: 1 } })
    expect(adopter.connections[1]?.callsOf('inspect')).toHaveLength(1)

    servers[1]?.restartEmpty()
    expect(await adopter.renew('a')).toBe('renewed')
    await clock.advance(1)
    expect(await readToken(servers[1])).toBe(grant.token)
    expect(adopter.connections[1]?.callsOf('inspect')).toHaveLength(1)
  })

  it('an adopted lease is not healed if it is released or revoked while its token is being read', async () => {
    const { client, servers, clock } = createVirtualQuorum(3)
    const holder = client()
    const adopter = client()

    // The lease is released before the replies to the read arrive.
    await holder.acquireOrThrow('a')
    servers[0]?.restartEmpty()
    for (const connection of adopter.connections) connection.next('inspect', { delayAfterMs: 20 })
    expect(await adopter.renew('a')).toBe('renewed')
    expect(await adopter.release('a')).toBe('released')
    await clock.advance(NODE_TIMEOUT_MS)
    expect(await servers[0]?.inspect()).toBeNull()

    // The lease is revoked on one node before the read reaches it.
    await holder.acquireOrThrow('b')
    servers[0]?.restartEmpty()
    for (const connection of adopter.connections) connection.next('inspect', { delayBeforeMs: 20 })
    expect(await adopter.renew('b')).toBe('renewed')
    await servers[1]?.connect().revoke('k')
    await clock.advance(NODE_TIMEOUT_MS)
    expect(await servers[0]?.holder()).toBeUndefined()
  })

  it('an adopted lease that cannot be read from a majority is healed only at the next renewal', async () => {
    const { client, servers, clock } = createVirtualQuorum(3)
    await client().acquireOrThrow('c')
    const adopter = client()
    servers[0]?.restartEmpty()
    // Node 0 has lost the lease and the read to node 1 is dropped, so only node 2 reports the token.
    adopter.connections[1]?.next('inspect', { dropBefore: true })

    expect(await adopter.renew('c')).toBe('renewed')
    await clock.advance(2 * NODE_TIMEOUT_MS)
    expect(await servers[0]?.holder()).toBeUndefined()

    expect(await adopter.renew('c')).toBe('renewed')
    await clock.advance(1)
    expect(await servers[0]?.holder()).toBe('c')
  })

  it('a thousand leases are healed a few at a time', async () => {
    const { client, servers, clock } = createVirtualQuorum(3)
    const holder = client()
    const keys = Array.from({ length: 1000 }, (_, i) => `k${i}`)
    for (const key of keys) await holder.store.acquire(holder.makeAcquireRequest('a', { key }))
    servers[1]?.restartEmpty()
    const acquiresBefore = holder.connections[1]?.callsOf('acquire').length ?? 0
    const countHealingRequests = () => (holder.connections[1]?.callsOf('acquire').length ?? 0) - acquiresBefore
    holder.connections[1]?.always('acquire', { delayBeforeMs: 10 })

    await holder.advanceUntilSettled(holder.store.renew(keys.map((key) => ({ key, claim: 'a', ttlMs: TTL_MS }))))
    expect(countHealingRequests()).toBeGreaterThan(0)
    expect(countHealingRequests()).toBeLessThan(50)

    await clock.advance(1_000)
    expect(countHealingRequests()).toBe(1000)
    expect(await servers[1]?.holder('k999')).toBe('a')
  })
})
