// @module-tag unit
// Races between several requests of one claim, and between a request and the end of its claim. Delays on single
// connections force each order of events, in virtual time. Each test fails without the guard that it covers.
import { describe, expect, it } from 'vitest'
import { StoreError } from '../../../../src/index.js'
import type { FaultyStore } from '../../../../src/testing/index.js'
import { createVirtualQuorum, expectStoreError, NODE_TIMEOUT_MS, readToken, TTL_MS } from '../virtual-quorum.js'

/** A rival holds nodes 0 and 1 with claim b, and node 2 is free. Each `startAttempt` acquires with claim a. */
async function setUpRivalMajority() {
  const fixture = createVirtualQuorum(3)
  const rival = fixture.client()
  rival.hangConnections(2)
  await rival.acquireOrThrow('b')

  const contender = fixture.client()
  return {
    ...fixture,
    contender,
    releaseRival: () => rival.store.release({ key: 'k', claim: 'b', token: 1, holder: 'b' }),
    startAttempt: () => contender.store.acquire(contender.makeAcquireRequest('a')).catch((error: Error) => error),
  }
}

describe('two attempts of one claim', () => {
  it.each([
    ['before', 40],
    ['after', 60],
  ])(
    'a refused attempt does not undo the lease of a later one, when its only vote arrives %s its refusals',
    async (_, voteDelayMs) => {
      const { contender, releaseRival, startAttempt, clock, holders } = await setUpRivalMajority()
      // The second attempt is granted at 10 ms, and the refusals of the first arrive at 50 ms.
      for (const index of [0, 1]) contender.connections[index]?.next('acquire', { delayAfterMs: 50 })
      contender.connections[2]?.next('acquire', { delayAfterMs: voteDelayMs })

      const firstAttempt = startAttempt()
      await clock.advance(10)
      await releaseRival()
      expect(await clock.advanceUntil(startAttempt())).toMatchObject({ is: 'granted' })
      await clock.advanceUntil(firstAttempt)
      await clock.advance(5 * NODE_TIMEOUT_MS)

      expect(await holders()).toEqual(['a', 'a', 'a'])
      for (const connection of contender.connections) expect(connection.callsOf('withdraw')).toEqual([])
      expect(await contender.renew('a')).toBe('renewed')
    },
  )

  it('a late vote for a refused attempt is kept while the next attempt is in flight', async () => {
    const { contender, releaseRival, startAttempt, clock, holders } = await setUpRivalMajority()
    // The first attempt is refused at 20 ms, and its vote arrives at 30 ms. The second attempt runs from 20 to 40 ms.
    for (const index of [0, 1])
      contender.connections[index]?.next('acquire', { delayAfterMs: 20 }, { delayAfterMs: 20 })
    contender.connections[2]?.next('acquire', { delayAfterMs: 30 }, { delayAfterMs: 20 })

    const firstAttempt = startAttempt()
    await clock.advance(10)
    await releaseRival()
    expect(await clock.advanceUntil(firstAttempt)).toMatchObject({ is: 'held' })
    expect(await clock.advanceUntil(startAttempt())).toMatchObject({ is: 'granted' })

    await clock.advance(5 * NODE_TIMEOUT_MS)
    expect(await holders()).toEqual(['a', 'a', 'a'])
  })

  it('when one attempt fails and withdraws the claim, the votes of the other are discarded', async () => {
    const { client, clock, holders } = createVirtualQuorum(3)
    const contender = client()
    const startAttempt = () => contender.store.acquire(contender.makeAcquireRequest('a')).catch((error: Error) => error)
    // The second attempt fails at 10 ms, while the votes for the first are still in flight.
    for (const connection of contender.connections)
      connection.next('acquire', { delayAfterMs: 50 }, { dropBefore: 'error' })

    const firstAttempt = startAttempt()
    await clock.advance(10)
    expectStoreError(await clock.advanceUntil(startAttempt()), 'none')

    expect(await clock.advanceUntil(firstAttempt)).toMatchObject({ is: 'held', because: 'ended' })
    await clock.advance(5 * NODE_TIMEOUT_MS)
    expect(await holders()).toEqual([undefined, undefined, undefined])
  })
})

describe('undoing votes', () => {
  it('a vote is released when another claim has a majority, and the refused claim has then ended', async () => {
    const { contender, releaseRival, startAttempt, clock, servers } = await setUpRivalMajority()
    // The vote of node 2 arrives before the refusals.
    for (const index of [0, 1]) contender.connections[index]?.next('acquire', { delayAfterMs: 5 })

    const refusal = await clock.advanceUntil(startAttempt())
    expect(refusal).toMatchObject({ is: 'held', because: 'held', holder: 'holder of b' })
    await clock.advance(NODE_TIMEOUT_MS)
    expect(await servers[2]?.holder()).toBeUndefined()
    expect(contender.connections.map((connection) => connection.callsOf('release').length)).toEqual([0, 0, 1])

    // A retry of the claim is refused without any request, although the key is free now.
    await releaseRival()
    expect(await clock.advanceUntil(startAttempt())).toMatchObject({ is: 'held', because: 'ended' })
    expect(contender.connections.map((connection) => connection.callsOf('acquire').length)).toEqual([1, 1, 1])
  })

  it('a refused claim is withdrawn from a failed node that may have granted it', async () => {
    const { contender, startAttempt, clock, servers } = await setUpRivalMajority()
    // Node 2 grants the claim but reports an error, which arrives before the refusals.
    for (const index of [0, 1]) contender.connections[index]?.next('acquire', { delayAfterMs: 5 })
    contender.connections[2]?.next('acquire', { dropAfter: 'error' })

    expect(await clock.advanceUntil(startAttempt())).toMatchObject({ is: 'held' })
    await clock.advance(NODE_TIMEOUT_MS)

    expect(await servers[2]?.holder()).toBeUndefined()
  })

  it('the late grant of a recently restarted node is undone, although it does not count as a vote', async () => {
    const { client, clock, servers } = createVirtualQuorum(3, undefined, { waitAfterLossMs: TTL_MS })
    const rival = client()
    rival.hangConnections(2) // leaves node 2 free
    await rival.acquireOrThrow('b')
    servers[2]?.restartEmpty()
    const contender = client()
    // Nodes 0 and 1 refuse immediately, and the grant of node 2 arrives 20 ms later.
    contender.connections[2]?.next('acquire', { delayAfterMs: 20 })

    expect(await contender.acquire('a')).toMatchObject({ is: 'held' })
    await clock.advance(NODE_TIMEOUT_MS)

    expect(await servers[2]?.holder()).toBeUndefined()
  })

  it('a grant is undone when the node then fails to report its uptime', async () => {
    const { client, clock, servers } = createVirtualQuorum(3)
    const rival = client()
    rival.hangConnections(2) // leaves node 2 free
    await rival.acquireOrThrow('b')
    const contender = client({ waitAfterLossMs: TTL_MS })
    // The outcome `none` is true only of reading the uptime. The node has already applied the acquire.
    const fail = async () => Promise.reject(new StoreError('the connection was closed', { outcome: 'none' }))
    Object.assign(contender.connections[2] as object, { keptForMs: fail })

    expect(await contender.acquire('a')).toMatchObject({ is: 'held' })
    await clock.advance(5 * NODE_TIMEOUT_MS)

    expect(await servers[2]?.holder()).toBeUndefined()
  })
})

// A handover is an acquire that `replaces` the previous claim.
describe('a handover', () => {
  it('a handover cancels a running attempt of the replaced claim', async () => {
    const { client, clock, holders } = createVirtualQuorum(3)
    const caller = client()
    // All nodes grant claim a, but their replies take 50 ms. The handover to claim b starts at 10 ms.
    for (const connection of caller.connections) connection.next('acquire', { delayAfterMs: 50 })
    const replacedAttempt = caller.store.acquire(caller.makeAcquireRequest('a'))
    await clock.advance(10)

    expect(await caller.acquire('b', { replaces: 'a' })).toMatchObject({ is: 'granted', replaced: true })

    expect(await clock.advanceUntil(replacedAttempt)).toMatchObject({ is: 'held', because: 'ended' })
    expect(await holders()).toEqual(['b', 'b', 'b'])
  })

  it('a handover from an expired claim reports replaced: false, although a slow node still has it (G10)', async () => {
    const { client, clock, servers } = createVirtualQuorum(3)
    const caller = client()
    // Node 0 gets the lease 50 ms late, so the lease also expires later there.
    caller.connections[0]?.next('acquire', { delayBeforeMs: 50 })
    await caller.acquireOrThrow('a')
    await clock.advance(TTL_MS)
    expect(await servers[0]?.holder()).toBe('a')

    // Node 2 replies late, so that node 0 is part of the majority, both for the handover and for its retry.
    caller.connections[2]?.next('acquire', { delayAfterMs: 50 }, { delayAfterMs: 50 })
    expect(await caller.acquire('b', { replaces: 'a' })).toMatchObject({ is: 'granted', replaced: false })
    expect(await caller.acquire('b', { replaces: 'a' })).toMatchObject({ is: 'granted', replaced: false })
  })

  it('healing of the old claim does not undo a handover', async () => {
    const { client, clock, servers, holders } = createVirtualQuorum(3)
    const caller = client()
    await caller.acquireOrThrow('a')
    servers[1]?.restartEmpty()

    // Node 1 misses the handover at 10 ms. At 20 ms, its reply to the renewal reports that the old lease is missing.
    caller.connections[1]?.next('renew', { delayAfterMs: 20 })
    const renewal = caller.store.renew([{ key: 'k', claim: 'a', ttlMs: TTL_MS }])
    await clock.advance(10)
    caller.connections[1]?.next('acquire', { dropBefore: true })
    expect(await caller.acquire('b', { replaces: 'a' })).toMatchObject({ is: 'granted' })
    await clock.advanceUntil(renewal)
    await clock.advance(5 * NODE_TIMEOUT_MS)

    expect(await holders()).toEqual(['b', 'b', 'b'])
  })

  it('a failed handover ends both claims on every node', async () => {
    const { client, clock, holders } = createVirtualQuorum(3)
    const caller = client()
    await caller.acquireOrThrow('a')
    // Only node 0 gets the handover, so claim b is on that node while claim a is still on the other two.
    for (const index of [1, 2]) caller.connections[index]?.next('acquire', { dropBefore: 'error' })

    expectStoreError(await caller.acquire('b', { replaces: 'a' }), 'none')
    await clock.advance(5 * NODE_TIMEOUT_MS)

    expect(await holders()).toEqual([undefined, undefined, undefined])
  })

  it('a refused handover ends both claims on a node that did not reply', async () => {
    const { contender, clock, servers } = await setUpRivalMajority()
    // Node 2 has claim a, and the handover to it is lost. The test delivers a copy after the refusal.
    await servers[2]?.connect().acquire(contender.makeAcquireRequest('a'))
    contender.connections[2]?.next('acquire', { dropBefore: true })

    expect(await contender.acquire('c', { replaces: 'a' })).toMatchObject({ is: 'held' })
    await clock.advance(5 * NODE_TIMEOUT_MS)

    expect(await servers[2]?.holder()).toBeUndefined()
    const lateHandover = contender.makeAcquireRequest('c', { replaces: 'a' })
    expect(await servers[2]?.connect().acquire(lateHandover)).toMatchObject({ is: 'held', because: 'ended' })
  })
})

describe('a revoked lease', () => {
  it('a revoked lease keeps the key, even if an empty node grants its claim again', async () => {
    const { client, clock, servers } = createVirtualQuorum(3)
    const holder = client()
    await holder.acquireOrThrow('a')
    expect((await holder.advanceUntilSettled(holder.store.revoke('k'))).answer).toMatchObject({ claim: 'a' })

    // The vote of the empty node arrives before the refusals of the other two.
    servers[2]?.restartEmpty()
    for (const index of [0, 1]) holder.connections[index]?.next('acquire', { delayAfterMs: 5 })
    expect(await holder.acquire('a')).toMatchObject({ is: 'held', because: 'revoked' })
    await clock.advance(5 * NODE_TIMEOUT_MS)

    expect(await client().acquire('c')).toMatchObject({ is: 'held' })
  })

  it('a revoked lease is not withdrawn from any node after its renewal is refused', async () => {
    const { client, clock, servers } = createVirtualQuorum(5)
    const holder = client()
    await holder.acquireOrThrow('a')
    for (const index of [0, 1, 2]) await servers[index]?.connect().revoke('k')

    expect(await holder.renew('a')).toBe('lost: revoked')
    await clock.advance(5 * NODE_TIMEOUT_MS)

    for (const connection of holder.connections) expect(connection.callsOf('withdraw')).toEqual([])
  })

  it('a forced revocation also frees a node that did not reply', async () => {
    const { client, clock, holders } = createVirtualQuorum(3)
    const caller = client()
    await caller.acquireOrThrow('a')
    caller.connections[2]?.next('revoke', { dropBefore: true })

    const { answer } = await caller.advanceUntilSettled(caller.store.revoke('k', { force: true }))
    expect(answer).toMatchObject({ claim: 'a' })

    await clock.advance(5 * NODE_TIMEOUT_MS)
    expect(await holders()).toEqual([undefined, undefined, undefined])
  })
})

describe('a renewal', () => {
  it('with waitAfterLossMs, a recently restarted node does not count in renewals, even after healing', async () => {
    const { client, servers, clock, holders } = createVirtualQuorum(3)
    const holder = client({ waitAfterLossMs: TTL_MS })
    await holder.acquireOrThrow('a')
    servers[1]?.restartEmpty()
    expect(await holder.renew('a')).toBe('renewed')
    await clock.advance(1)
    expect(await holders()).toEqual(['a', 'a', 'a'])

    holder.hangConnections(2)

    expect(await holder.renew('a')).toBe('unknown')
  })

  it('the outcome of a renewal is unknown if a majority leaves the lease out of its reply', async () => {
    const { client } = createVirtualQuorum(3)
    const holder = client()
    await holder.acquireOrThrow('a')
    for (const connection of holder.connections.slice(1)) Object.assign(connection, { renew: async () => [] })

    expect(await holder.renew('a')).toBe('unknown')
  })

  it('a renewal rejects when it finds that two nodes are one server', async () => {
    const { client } = createVirtualQuorum(2)
    const caller = client({ indexes: [0, 1, 0] })

    const { answer } = await caller.advanceUntilSettled(caller.store.renew([{ key: 'k', claim: 'a', ttlMs: TTL_MS }]))

    expect(answer).toMatchObject({ code: 'INVALID_ARGUMENT', option: 'stores[2]' })
  })

  it('a renewal heals a node that replies only after the majority has renewed the lease', async () => {
    const { client, servers, clock, holders } = createVirtualQuorum(3)
    const holder = client()
    await holder.acquireOrThrow('a')
    servers[1]?.restartEmpty()
    // Nodes 0 and 2 renew immediately, and node 1 reports the missing lease 20 ms later.
    holder.connections[1]?.next('renew', { delayAfterMs: 20 })

    expect(await holder.renew('a')).toBe('renewed')
    await clock.advance(NODE_TIMEOUT_MS)

    expect(await holders()).toEqual(['a', 'a', 'a'])
  })

  it('a renewal extends the local state of a claim, so healing after the first TTL needs no inspect', async () => {
    const { client, servers, clock, holders } = createVirtualQuorum(3)
    const holder = client()
    await holder.acquireOrThrow('a')
    await clock.advance(0.6 * TTL_MS)
    expect(await holder.renew('a')).toBe('renewed')
    await clock.advance(0.6 * TTL_MS)

    servers[1]?.restartEmpty()
    expect(await holder.renew('a')).toBe('renewed')
    await clock.advance(1)

    expect(await holders()).toEqual(['a', 'a', 'a'])
    for (const connection of holder.connections) expect(connection.callsOf('inspect')).toEqual([])
  })

  it('the TTL of a renewal counts from its request, so healing after a slow reply leaves no lease behind', async () => {
    const { client, servers, clock } = createVirtualQuorum(3)
    const holder = client({ nodeTimeoutMs: 2 * TTL_MS })
    await holder.acquireOrThrow('a')
    await clock.advance(0.8 * TTL_MS)
    servers[1]?.restartEmpty()
    // In TTLs: the renewal is sent at 0.8 and answered at 1.7. The lease expires at 1.8, and healing arrives at 2.0.
    for (const connection of holder.connections) connection.next('renew', { delayAfterMs: 0.9 * TTL_MS })
    holder.connections[1]?.next('acquire', { delayBeforeMs: 0.3 * TTL_MS })

    expect(await holder.renew('a')).toBe('renewed')
    await clock.advance(0.5 * TTL_MS)

    expect(await servers[1]?.inspect()).toMatchObject({ state: 'free', changes: 1 })
  })

  it('an adopted lease is healed with the greatest token of a majority, not with the first one', async () => {
    const { client, servers, clock } = createVirtualQuorum(5)
    const holder = client()
    holder.hangConnections(0)
    const { token } = await holder.acquireOrThrow('a', { tokenFloor: 2 ** 51 })
    // Node 0 has a smaller token for the claim, as if only the first round had reached it.
    await servers[0]?.connect().acquire(holder.makeAcquireRequest('a', { tokenFloor: 1 }))
    servers[4]?.restartEmpty()

    const adopter = client()
    expect(await adopter.renew('a')).toBe('renewed')
    await clock.advance(NODE_TIMEOUT_MS)

    expect(await readToken(servers[4])).toBe(token)
  })
})

describe('the TTL', () => {
  it('the granted TTL is the shortest among the majority', async () => {
    const { client } = createVirtualQuorum(3)
    const contender = client()
    // Node 0 reports a longer TTL. Node 2 replies late, so that the majority consists of nodes 0 and 1.
    const { acquire } = contender.connections[0] as FaultyStore
    Object.assign(contender.connections[0] as object, {
      acquire: async (...args: Parameters<typeof acquire>) => ({ ...(await acquire(...args)), ttlMs: 9 * TTL_MS }),
    })
    contender.connections[2]?.next('acquire', { delayAfterMs: 5 })

    expect(await contender.acquireOrThrow('a')).toMatchObject({ ttlMs: TTL_MS })
  })
})

describe('a reply that arrives after its timeout', () => {
  it('once a node has replied late to the acquire, the lease is released there instead of withdrawn', async () => {
    const { client, clock, servers } = createVirtualQuorum(3)
    const holder = client({ answersLate: true })
    // On node 2, the acquire times out at 100 ms and is granted at 300 ms. The release follows at 400 ms.
    holder.connections[2]?.next('acquire', { delayBeforeMs: 3 * NODE_TIMEOUT_MS })
    await holder.acquireOrThrow('a')
    await clock.advance(4 * NODE_TIMEOUT_MS)
    expect(await servers[2]?.holder()).toBe('a')

    expect(await holder.release('a')).toBe('released')
    await clock.advance(1)

    expect(holder.connections[2]?.callsOf('release')).toHaveLength(1)
    expect(holder.connections[2]?.callsOf('withdraw')).toEqual([])
  })

  it('a late reply to an acquire triggers no release on a node where the claim is being withdrawn', async () => {
    const { client, clock, servers } = createVirtualQuorum(3)
    const holder = client({ answersLate: true })
    // On node 2, the release times out while it waits for the acquire, and a withdrawal takes its place. The acquire is
    // answered before that withdrawal is confirmed.
    holder.connections[2]?.next('acquire', { delayBeforeMs: 3 * NODE_TIMEOUT_MS })
    holder.connections[2]?.always('withdraw', { delayAfterMs: 5 * NODE_TIMEOUT_MS })
    await holder.acquireOrThrow('a')

    expect(await holder.release('a')).toBe('released')
    await clock.advance(4 * NODE_TIMEOUT_MS)

    expect(await servers[2]?.holder()).toBeUndefined()
    expect(holder.connections[2]?.callsOf('release')).toEqual([])
  })
})

describe('the end of a claim', () => {
  it('a release cancels a repeated acquire of its claim that is still in flight', async () => {
    const { client, clock, holders } = createVirtualQuorum(3)
    const holder = client()
    await holder.acquireOrThrow('a')
    // All nodes grant the repeated acquire, but their replies take 50 ms. The release starts at 10 ms.
    for (const connection of holder.connections) connection.next('acquire', { delayAfterMs: 50 })
    const repeatedAcquire = holder.store.acquire(holder.makeAcquireRequest('a'))
    await clock.advance(10)

    const release = holder.store.release({ key: 'k', claim: 'a', token: 1, holder: 'a' })

    expect(await clock.advanceUntil(repeatedAcquire)).toMatchObject({ is: 'held', because: 'ended' })
    await clock.advanceUntil(release)
    await clock.advance(NODE_TIMEOUT_MS)
    expect(await holders()).toEqual([undefined, undefined, undefined])
  })

  it('a withdrawal is retried until the node confirms it', async () => {
    const { client, clock, servers } = createVirtualQuorum(3)
    const holder = client()
    await holder.acquireOrThrow('a')
    holder.connections[2]?.next('withdraw', { dropBefore: true }, { dropBefore: 'error' })

    await holder.advanceUntilSettled(holder.store.withdraw('k', 'a'))
    await clock.advance(20 * NODE_TIMEOUT_MS)

    expect(await servers[2]?.holder()).toBeUndefined()
    expect(holder.connections[2]?.callsOf('withdraw')).toHaveLength(3)
  })

  it('a claim is refused without any request while it is being withdrawn from the nodes', async () => {
    const { client, clock } = createVirtualQuorum(3)
    const contender = client()
    // The withdrawal takes 50 ms to reach the nodes, and the acquire starts at 10 ms.
    for (const connection of contender.connections) connection.next('withdraw', { delayBeforeMs: 50 })
    const withdrawal = contender.store.withdraw('k', 'a')
    await clock.advance(10)

    expect(await contender.acquire('a')).toMatchObject({ is: 'held', because: 'ended' })

    await clock.advanceUntil(withdrawal)
    for (const connection of contender.connections) expect(connection.callsOf('acquire')).toEqual([])
  })

  it('withdrawals are retried on a hung node 16 at a time, and are eventually abandoned', async () => {
    const { client, clock } = createVirtualQuorum(3)
    const holder = client()
    holder.connections[2]?.hang('withdraw')
    const keys = Array.from({ length: 100 }, (_, i) => `k${i}`)
    for (const key of keys) await holder.store.acquire(holder.makeAcquireRequest('a', { key }))

    // The first tries time out together, and the retries then go through the node's background queue.
    await Promise.all(keys.map((key) => holder.advanceUntilSettled(holder.store.withdraw(key, 'a'))))
    await clock.advance(1.5 * NODE_TIMEOUT_MS)
    const inFlight = holder.connections[2]?.callsOf('withdraw').filter(({ state }) => state === 'waiting')
    expect(inFlight).toHaveLength(16)

    await clock.advance(120_000) // twice the retry period of a minute
    const withdrawalCount = holder.connections[2]?.callsOf('withdraw').length
    await clock.advance(120_000)
    expect(holder.connections[2]?.callsOf('withdraw')).toHaveLength(withdrawalCount ?? 0)
  })
})

describe('a request that was never sent', () => {
  it('a request that times out during the check of the server id has the outcome none, and is never sent', async () => {
    const { client, clock } = createVirtualQuorum(1)
    const contender = client()
    const connection = contender.connections[0] as FaultyStore
    // The acquire waits for the id check, which finishes only after the acquire has timed out.
    Object.assign(connection, {
      serverId: () => new Promise((resolve) => void clock.setTimer(1.5 * NODE_TIMEOUT_MS, () => resolve('server 0'))),
    })

    const answer = await contender.acquire('a')
    expect(answer).toBeInstanceOf(StoreError)
    expectStoreError(answer, 'none')

    await clock.advance(1_000)
    expect(connection.callsOf('acquire')).toEqual([])
  })
})
