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

  it('with three of five nodes hung, every outcome is unknown, and an acquire fails after one node timeout', async () => {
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

  it('if one of three nodes hangs and a rival has another, the outcome is unknown and the claim is withdrawn', async () => {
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

describe('late votes', () => {
  it('a vote that arrives after the refusal is released', async () => {
    const { client, clock, servers } = createVirtualQuorum(3)
    const holder = client()
    holder.hangConnections(2) // leaves node 2 free
    await holder.acquireOrThrow('b')
    const contender = client()
    contender.connections[2]?.next('acquire', { delayBeforeMs: NODE_TIMEOUT_MS / 2 })

    expect(await contender.acquire('a')).toMatchObject({ is: 'held', because: 'held' })
    await clock.advance(NODE_TIMEOUT_MS)

    expect(await servers[2]?.holder()).toBeUndefined()
    expect(contender.connections[2]?.callsOf('release')).toHaveLength(1)
  })

  it('a refused acquire that reaches a node after its timeout leaves no vote there, and its claim has ended', async () => {
    const { client, clock, servers } = createVirtualQuorum(5)
    const holder = client()
    holder.hangConnections(3, 4) // leaves nodes 3 and 4 free
    await holder.acquireOrThrow('b')
    const contender = client()
    contender.connections[4]?.next('acquire', { delayBeforeMs: 3 * NODE_TIMEOUT_MS })

    expect(await contender.acquire('a')).toMatchObject({ is: 'held', because: 'held' })
    await clock.advance(5 * NODE_TIMEOUT_MS)

    expect(await servers[3]?.holder()).toBeUndefined()
    expect(await servers[4]?.holder()).toBeUndefined()
    expect(await contender.acquire('a')).toMatchObject({ is: 'held', because: 'ended' })

    await holder.release('b')
    expect(await contender.acquire('c')).toMatchObject({ is: 'granted' })
  })

  it('a late vote for an earlier attempt is undone when the later attempt is refused', async () => {
    const { client, clock, servers } = createVirtualQuorum(3)
    const holder = client()
    await holder.acquireOrThrow('b')
    const contender = client()
    //  0 ms: Nodes 0 and 1 refuse the first attempt. All nodes refuse the second, but their replies are delayed.
    // 20 ms: The holder releases the key.
    // 30 ms: The first attempt reaches node 2, whose vote arrives at 35 ms.
    // 50 ms: The last refusals of the second attempt arrive.
    for (const index of [0, 1]) contender.connections[index]?.next('acquire', {}, { delayAfterMs: 50 })
    contender.connections[2]?.next('acquire', { delayBeforeMs: 30, delayAfterMs: 5 }, { delayAfterMs: 40 })

    const attempts = [
      contender.store.acquire(contender.makeAcquireRequest('a')),
      contender.store.acquire(contender.makeAcquireRequest('a')),
    ]
    await clock.advance(20)
    await holder.store.release({ key: 'k', claim: 'b', token: 1, holder: 'b' })
    expect(await clock.advanceUntil(Promise.all(attempts))).toMatchObject([{ because: 'held' }, { because: 'held' }])

    await clock.advance(5 * NODE_TIMEOUT_MS)
    expect(await servers[2]?.holder()).toBeUndefined()
  })

  it('a claim whose late vote was undone has ended, and is not sent to that node again', async () => {
    const { client, clock } = createVirtualQuorum(3)
    const holder = client()
    holder.hangConnections(2) // leaves node 2 free
    await holder.acquireOrThrow('b')
    const contender = client()
    contender.connections[2]?.next('acquire', { delayBeforeMs: 5 })
    contender.connections[2]?.always('withdraw', { delayBeforeMs: 50 })
    expect(await contender.acquire('a')).toMatchObject({ is: 'held', because: 'held' })
    await clock.advance(10)

    // The key becomes free, but without node 0 a grant would need the vote of node 2.
    await holder.store.release({ key: 'k', claim: 'b', token: 1, holder: 'b' })
    contender.hangConnections(0)

    expect(await contender.acquire('a')).toMatchObject({ is: 'held', because: 'ended' })
    expect(contender.connections[2]?.callsOf('acquire')).toHaveLength(1)
  })

  it('if the release of a late vote is lost, the claim is withdrawn until the node confirms it', async () => {
    const { client, clock, servers } = createVirtualQuorum(3)
    const holder = client()
    holder.hangConnections(2) // leaves node 2 free
    await holder.acquireOrThrow('b')
    const contender = client()
    contender.connections[2]?.next('acquire', { delayBeforeMs: 5 })
    contender.connections[2]?.next('release', { dropBefore: true })
    contender.connections[2]?.next('withdraw', { dropBefore: 'error' })

    expect(await contender.acquire('a')).toMatchObject({ is: 'held' })
    await clock.advance(1_000)

    expect(await servers[2]?.inspect()).toMatchObject({ state: 'free', changes: 1 })
    expect(contender.connections[2]?.callsOf('withdraw')).toHaveLength(2)
  })

  it('a node refuses an acquire that reaches it long after the lease was released', async () => {
    const { client, clock, servers } = createVirtualQuorum(3)
    const holder = client()
    holder.connections[2]?.next('acquire', { delayBeforeMs: TTL_MS / 2 })
    await holder.acquireOrThrow('a')

    expect(await holder.release('a')).toBe('released')
    await clock.advance(TTL_MS)

    expect(await servers[2]?.inspect()).toBeNull()
  })

  it('a release waits for an unanswered acquire on the same node', async () => {
    const { client, clock, servers } = createVirtualQuorum(3)
    const holder = client()
    holder.connections[2]?.next('acquire', { delayBeforeMs: NODE_TIMEOUT_MS / 2 })
    await holder.acquireOrThrow('a')

    expect(await holder.release('a')).toBe('released')
    expect(holder.connections[2]?.callsOf('release')).toHaveLength(0)

    await clock.advance(NODE_TIMEOUT_MS)
    expect(await servers[2]?.inspect()).toMatchObject({ state: 'free', changes: 1 })
    expect(holder.connections[2]?.callsOf('release')).toHaveLength(1)
    expect(holder.connections[2]?.callsOf('withdraw')).toHaveLength(0)
  })

  it('a release that times out while it waits for an acquire is replaced by a withdrawal', async () => {
    const { client, clock, servers } = createVirtualQuorum(3)
    const holder = client()
    // The acquire reaches node 2 after the withdrawal, but before the withdrawal is confirmed.
    holder.connections[2]?.next('acquire', { delayBeforeMs: 3 * NODE_TIMEOUT_MS })
    holder.connections[2]?.always('withdraw', { delayAfterMs: 5 * NODE_TIMEOUT_MS })
    await holder.acquireOrThrow('a')

    expect(await holder.release('a')).toBe('released')
    await clock.advance(4 * NODE_TIMEOUT_MS)

    expect(await servers[2]?.holder()).toBeUndefined()
    expect(holder.connections[2]?.callsOf('release')).toHaveLength(0)
  })

  it('an acquire is refused if its claim is withdrawn while the votes of a majority are in flight', async () => {
    const { client, clock, holders } = createVirtualQuorum(3)
    const contender = client()
    for (const index of [1, 2]) contender.connections[index]?.next('acquire', { delayAfterMs: NODE_TIMEOUT_MS / 2 })
    const acquiring = contender.store.acquire(contender.makeAcquireRequest('a'))
    await clock.settle()

    await contender.store.withdraw('k', 'a')

    expect((await contender.advanceUntilSettled(acquiring)).answer).toMatchObject({ is: 'held', because: 'ended' })
    await clock.advance(TTL_MS / 2)
    expect(await holders()).toEqual([undefined, undefined, undefined])
  })
})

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
