// @module-tag unit
// How a quorum answers, and which leases it leaves on its nodes, when nodes hang, throw or restart without their data.
// The tests run in virtual time.
import { describe, expect, it } from 'vitest'
import { createLeases, fixed, InvalidArgumentError, StoreError } from '../../../../src/index.js'
import { seededRandom } from '../../../../src/testing/index.js'
import { captureWarningsWithCode } from '../../../core/expected-warnings.js'
import { createVirtualQuorum, expectStoreError, NODE_TIMEOUT_MS, readToken, TTL_MS } from '../virtual-quorum.js'

describe('a store that is closed right after a release', () => {
  it('close waits until a slow node has received the release', async () => {
    const { client, clock, holders } = createVirtualQuorum(3)
    const holder = client({ closeStores: true })
    // The release is sent to node 2 only after that node has answered the acquire.
    holder.connections[2]?.always('acquire', { delayAfterMs: NODE_TIMEOUT_MS / 2 })
    await holder.acquireOrThrow('a')
    expect(await holder.release('a')).toBe('released')

    const { tookMs } = await holder.advanceUntilSettled(holder.store.close())

    expect(tookMs).toBe(NODE_TIMEOUT_MS / 2)
    await clock.advance(1)
    expect(await holders()).toEqual([undefined, undefined, undefined])
  })

  it('close waits for a hung node for at most one node timeout', async () => {
    const { client } = createVirtualQuorum(3)
    const holder = client({ closeStores: true })
    holder.hangConnections(2)
    await holder.acquireOrThrow('a')
    expect(await holder.release('a')).toBe('released')

    const { tookMs } = await holder.advanceUntilSettled(holder.store.close())

    expect(tookMs).toBe(NODE_TIMEOUT_MS)
  })
})

describe('hung nodes', () => {
  it.each([1, 2])('with %i of five nodes hung, acquires do not wait, and renewals and releases work', async (count) => {
    const { client, clock, holders } = createVirtualQuorum(5)
    const caller = client()
    caller.hangConnections(...[1, 3].slice(0, count))

    for (let round = 0; round < 3; round++) {
      const claim = `a${round}`
      const grant = await caller.advanceUntilSettled(caller.store.acquire(caller.makeAcquireRequest(claim)))
      expect(grant).toMatchObject({ answer: { is: 'granted' }, tookMs: 0 })

      const refusal = await caller.advanceUntilSettled(caller.store.acquire(caller.makeAcquireRequest('b')))
      expect(refusal).toMatchObject({ answer: { is: 'held' }, tookMs: 0 })

      expect(await caller.renew(claim)).toBe('renewed')
      expect(await caller.release(claim)).toBe('released')
      await clock.advance(3 * NODE_TIMEOUT_MS)
    }

    caller.healConnections(1, 3)
    await clock.advance(10_000)
    expect(await holders()).toEqual([undefined, undefined, undefined, undefined, undefined])
  })

  it('with three of five nodes hung, every outcome is unknown, and acquires fail after a node timeout', async () => {
    const { client, clock } = createVirtualQuorum(5)
    const caller = client()
    await caller.acquireOrThrow('a')
    await clock.advance(1)
    caller.hangConnections(0, 1, 2)

    // Claim b is not refused either, because the hung nodes may have granted it.
    for (const claim of ['a', 'b']) {
      const acquiring = caller.store.acquire(caller.makeAcquireRequest(claim))
      const { answer, tookMs } = await caller.advanceUntilSettled(acquiring)
      expectStoreError(answer, 'unknown')
      expect(tookMs).toBe(NODE_TIMEOUT_MS)
    }

    expect(await caller.renew('a')).toBe('unknown')

    const operations: (() => Promise<unknown>)[] = [
      () => caller.store.inspect('k'),
      () => caller.store.revoke('k'),
      () => caller.store.withdraw('k', 'a'),
      () => caller.store.release({ key: 'k', claim: 'a', token: 1, holder: 'a' }),
    ]
    for (const operation of operations)
      expectStoreError((await caller.advanceUntilSettled(operation())).answer, 'unknown')
  })

  it('if one node hangs and a rival has another, the outcome is unknown and the claim is withdrawn', async () => {
    const { client, clock, servers, holders } = createVirtualQuorum(3)
    await servers[0]?.connect().acquire(client().makeAcquireRequest('rival'))
    const contender = client()
    contender.connections[2]?.next('acquire', { dropAfter: true }) // applied, but the reply is lost

    const { answer } = await contender.advanceUntilSettled(contender.store.acquire(contender.makeAcquireRequest('a')))
    expectStoreError(answer, 'unknown')
    expect(String(answer)).toContain('1 granted, 1 held by others')

    await clock.advance(5 * NODE_TIMEOUT_MS)
    expect(await holders()).toEqual(['rival', undefined, undefined])
    expect(await contender.acquire('a')).toMatchObject({ because: 'ended' })
  })

  it('an acquire waits for hung nodes for at most a third of the call timeout', async () => {
    const { client } = createVirtualQuorum(3)
    const contender = client()
    contender.hangConnections(1, 2)

    const acquiring = contender.store.acquire(contender.makeAcquireRequest('a'), { timeoutMs: 93 })
    const { answer, tookMs } = await contender.advanceUntilSettled(acquiring)

    expectStoreError(answer, 'unknown')
    expect(tookMs).toBeCloseTo(30, 5) // 93 / 3.1, since three rounds and a margin must fit into the call
  })
})

describe('nodes that throw', () => {
  it('an error of a node counts neither as a grant nor as a refusal', async () => {
    const { client, servers } = createVirtualQuorum(3)
    const contender = client()
    const rival = client()
    await servers[0]?.connect().acquire(rival.makeAcquireRequest('rival'))

    contender.connections[1]?.next('acquire', { dropBefore: 'error' })
    contender.connections[2]?.next('acquire', { dropBefore: 'error' })
    expectStoreError(await contender.acquire('a'), 'none')

    // A plain Error does not say whether the request was applied.
    contender.connections[1]?.next('acquire', { fail: new Error('broken') })
    contender.connections[2]?.next('acquire', { fail: new Error('broken') })
    const answer = await contender.acquire('b')
    expectStoreError(answer, 'unknown')
    expect(String(answer)).toContain('node 1 (server 1) failed during an acquire: broken')
  })

  it.each([0, 1, 2])(
    'a held key is reported as held although node %i fails before the others reply',
    async (downNode) => {
      const { client } = createVirtualQuorum(3)
      await client().acquireOrThrow('b')
      const contender = client()
      contender.connections[downNode]?.always('acquire', { dropBefore: 'error' })
      for (const [index, connection] of contender.connections.entries())
        if (index !== downNode) connection.always('acquire', { delayAfterMs: 5 * index + 1 })

      expect(await contender.acquire('a')).toMatchObject({ is: 'held', because: 'held', holder: 'holder of b' })
    },
  )

  it('the outcome is none if no majority can have applied the acquire, and otherwise unknown', async () => {
    const { client, holders, clock } = createVirtualQuorum(3)
    const contender = client()

    // No node gets the request.
    for (const connection of contender.connections) connection.next('acquire', { dropBefore: 'error' })
    expectStoreError(await contender.acquire('a'), 'none')

    // Only node 2 gets the request, and its vote is undone.
    contender.connections[0]?.next('acquire', { dropBefore: 'error' })
    contender.connections[1]?.next('acquire', { dropBefore: 'error' })
    expectStoreError(await contender.acquire('b'), 'none')
    await clock.advance(1)
    expect(await holders()).toEqual([undefined, undefined, undefined])

    // All nodes grant the request, but their replies are lost. The votes are kept for a retry.
    for (const connection of contender.connections) connection.next('acquire', { dropAfter: 'error' })
    expectStoreError(await contender.acquire('c'), 'unknown')
    expect(await holders()).toEqual(['c', 'c', 'c'])
    expect(await contender.acquire('c')).toMatchObject({ is: 'granted' })
  })

  it('an InvalidArgumentError from the nodes reaches the caller unchanged', async () => {
    const { client } = createVirtualQuorum(3)
    const contender = client()
    const invalidKeyError = new InvalidArgumentError('key', 'k', 'must be nicer')
    for (const connection of contender.connections) connection.next('acquire', { fail: invalidKeyError })

    expect(await contender.acquire('a')).toBe(invalidKeyError)
  })
})

describe('a node that restarted without its data', () => {
  /** Claim a gets the key on only two of three nodes, and one of those two restarts empty. */
  const setUpLostVote = async (waitAfterLossMs: number) => {
    const fixture = createVirtualQuorum(3)
    const holder = fixture.client({ waitAfterLossMs })
    holder.hangConnections(2)
    await holder.acquireOrThrow('a')
    fixture.servers[1]?.restartEmpty()
    const contender = fixture.client({ waitAfterLossMs })
    return { ...fixture, contender }
  }

  it('without waitAfterLossMs, one empty node of a bare majority admits a second holder', async () => {
    const { contender } = await setUpLostVote(0)

    expect(await contender.acquire('b')).toMatchObject({ is: 'granted' })
  })

  it('with waitAfterLossMs of one TTL, a restarted node has no vote until the lost lease has expired', async () => {
    const { contender, clock, holders } = await setUpLostVote(TTL_MS)

    const answer = await contender.acquire('b')
    expectStoreError(answer, 'none')
    expect(String(answer)).toContain('has no vote yet')
    await clock.advance(1)
    expect(await holders()).toEqual(['a', undefined, undefined])

    await clock.advance(TTL_MS)
    expect(await contender.acquire('c')).toMatchObject({ is: 'granted' })
  })

  it('a restarted node counts in renewals again once it is healed and waitAfterLossMs has passed', async () => {
    const { client, servers, clock } = createVirtualQuorum(3)
    const holder = client({ waitAfterLossMs: TTL_MS })
    await holder.acquireOrThrow('a')

    servers[1]?.restartEmpty()
    holder.hangConnections(2)
    expect(await holder.renew('a')).toBe('unknown') // only node 0 renews

    // These renewals heal node 1, and keep the lease until that node has been up for longer than a TTL.
    holder.healConnections(2)
    for (let round = 0; round < 4; round++) {
      await clock.advance(TTL_MS / 3)
      expect(await holder.renew('a')).toBe('renewed')
    }

    holder.hangConnections(2)
    expect(await holder.renew('a')).toBe('renewed')
  })
})

// A client proposes the time in microseconds as the token. The floors 2 ** 51 and 2 ** 52 are far above that.
describe('tokens', () => {
  it('a grant takes one round when the nodes agree on a token, even one ahead of the local clock', async () => {
    const { client, clock } = createVirtualQuorum(3)
    const holder = client()

    let previousToken = 0
    for (const claim of ['a', 'b', 'c']) {
      const { token } = await holder.acquireOrThrow(claim, { tokenFloor: 2 ** 52 })
      expect(token).toBeGreaterThan(previousToken)
      previousToken = token
      await holder.release(claim)
      await clock.advance(1)
    }

    for (const connection of holder.connections) expect(connection.callsOf('acquire')).toHaveLength(3)
  })

  it('tokens follow the wall clock, so they rise after every node has lost its data', async () => {
    const { client, clock, servers } = createVirtualQuorum(3)
    const firstGrant = await client().acquireOrThrow('a')

    for (const server of servers) server.restartEmpty()
    await clock.advance(1)
    const nextGrant = await client().acquireOrThrow('b')

    expect(nextGrant.token).toBeGreaterThan(firstGrant.token)
    expect(firstGrant.token).toBeGreaterThanOrEqual(Date.UTC(2026, 0, 1) * 1000) // the virtual clock's start, in µs
  })

  it('a greater token that arrives during a write-back is written back too, until a majority has it', async () => {
    const { client, servers, clock } = createVirtualQuorum(5)
    const contender = client()
    for (const [index, tokenFloor] of [
      [0, 2 ** 51],
      [1, 2 ** 52],
    ] as const) {
      await servers[index]?.connect().acquire(contender.makeAcquireRequest('x', { tokenFloor }))
      await servers[index]?.connect().withdraw('k', 'x')
    }
    // The write-back of node 0's token takes 20 ms, and node 1 grants its greater token after 10 ms.
    contender.connections[1]?.next('acquire', { delayBeforeMs: 10 })
    for (const index of [2, 3, 4]) contender.connections[index]?.next('acquire', {}, { delayBeforeMs: 20 })
    contender.hangConnections(4)

    const { token } = await contender.acquireOrThrow('a')
    await clock.advance(NODE_TIMEOUT_MS)

    expect(token).toBeGreaterThan(2 ** 52)
    const nodeTokens = await Promise.all(servers.map(readToken))
    expect(nodeTokens.filter((nodeToken) => nodeToken === token).length).toBeGreaterThanOrEqual(3)
  })
})

describe('createLeases on a quorum', () => {
  const setUp = (nodeCount: number) => {
    const fixture = createVirtualQuorum(nodeCount)
    let seed = 0
    /** Returns a process's `leases`, and its `network` for injecting faults. */
    const startProcess = () => {
      const network = fixture.client()
      const random = seededRandom(++seed)
      const leases = createLeases({ store: network.store, clock: fixture.clock, random, ttlMs: TTL_MS, holder: 'test' })
      return { network, leases }
    }
    return { ...fixture, startProcess }
  }

  it('a client holds, renews, hands over and releases while one node hangs', async () => {
    const { startProcess, clock, holders } = setUp(3)
    const { network, leases } = startProcess()
    network.hangConnections(0)

    const firstLease = await clock.advanceUntil(leases.acquire('k'))
    const waiting = leases.acquire('k', { waitMs: 60_000 })
    await clock.advance(5 * TTL_MS)
    expect(firstLease.held).toBe(true)

    await clock.advanceUntil(firstLease.release())
    const nextLease = await clock.advanceUntil(waiting)
    expect(nextLease.token).toBeGreaterThan(firstLease.token)

    await clock.advanceUntil(nextLease.release())
    await clock.advanceUntil(leases.close())
    network.healConnections(0)
    await clock.advance(TTL_MS)
    expect(await holders()).toEqual([undefined, undefined, undefined])
  })

  it('when a majority hangs, the lease is lost at its deadline and acquires get StoreError', async () => {
    const warnings = captureWarningsWithCode('HOLDFAST_LEASE_LOST')
    const { startProcess, clock } = setUp(3)
    const { network, leases } = startProcess()
    const lease = await clock.advanceUntil(leases.acquire('k'))

    network.hangConnections(0, 1)
    await clock.advance(TTL_MS)
    expect(lease.held).toBe(false)
    expect(lease.signal.reason).toMatchObject({ reason: 'deadline' })

    const failure = await clock.advanceUntil(leases.acquire('other', { waitMs: 500 }).catch((error: unknown) => error))
    expect(failure).toBeInstanceOf(StoreError)
    expect(warnings).toEqual([expect.stringContaining('no majority for a renewal')])
  })

  it.each([1, 2, 3])(
    'when a majority refuses connections, an acquire with %i attempts gets StoreError, never "held" (G13)',
    async (maxAttempts) => {
      const { startProcess, clock } = setUp(3)
      const { network, leases } = startProcess()
      for (const index of [0, 1]) network.connections[index]?.always('any', { dropBefore: 'error' })

      const retry = fixed({ delayMs: 50, maxAttempts })
      const failure = await clock.advanceUntil(leases.acquire('k', { retry }).catch((error: unknown) => error))

      expect(failure).toBeInstanceOf(StoreError)
    },
  )

  it('two competing clients keep getting the lease, with rising tokens, while one node hangs', async () => {
    const { startProcess, clock } = setUp(3)
    const processA = startProcess()
    const processB = startProcess()
    for (const { network } of [processA, processB]) network.hangConnections(2)
    const tokens: number[] = []
    const holdTenTimes = async ({ leases }: typeof processA) => {
      for (let round = 0; round < 10; round++)
        await leases.hold('k', { waitMs: 60_000 }, async ({ token }) => void tokens.push(token))
    }

    await clock.advanceUntil(Promise.all([holdTenTimes(processA), holdTenTimes(processB)]), 120_000)

    expect(tokens).toHaveLength(20)
    expect(tokens).toEqual([...tokens].sort((a, b) => a - b))
    expect(new Set(tokens).size).toBe(20)
  })

  it('if the replies to a local handover are lost, the waiter still gets the lease with a greater token', async () => {
    const { startProcess, clock } = setUp(3)
    const { network, leases } = startProcess()
    const firstLease = await clock.advanceUntil(leases.acquire('k'))
    const waiting = leases.acquire('k')
    await clock.settle()

    // A handover is sent as an acquire that replaces the previous claim.
    for (const connection of network.connections) connection.next('acquire', { dropAfter: true })
    await clock.advanceUntil(firstLease.release())
    const nextLease = await clock.advanceUntil(waiting)

    expect(nextLease.token).toBeGreaterThan(firstLease.token)
    await clock.advanceUntil(nextLease.release())
  })
})
