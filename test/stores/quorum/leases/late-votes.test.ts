// @module-tag unit
// A node can grant a claim after the quorum has already refused or released it. Such a late vote must not leave the key
// locked on that node. Delays on single connections force each order of events, in virtual time.
import { describe, expect, it } from 'vitest'
import { createVirtualQuorum, NODE_TIMEOUT_MS, TTL_MS } from '../virtual-quorum.js'

describe('late votes', () => {
  it('a vote that arrives after the refusal is released', async () => {
    const { client, clock, servers } = createVirtualQuorum(3)
    const holder = client()
    holder.hangConnections(2) // leaves node 2 free
    await holder.acquireOrThrow('b')
    const contender = client()
    // Nodes 0 and 1 refuse immediately. The delayed acquire gets the vote of node 2 afterwards, before its timeout.
    contender.connections[2]?.next('acquire', { delayBeforeMs: NODE_TIMEOUT_MS / 2 })

    expect(await contender.acquire('a')).toMatchObject({ is: 'held', because: 'held' })
    await clock.advance(NODE_TIMEOUT_MS)

    expect(await servers[2]?.holder()).toBeUndefined()
    expect(contender.connections[2]?.callsOf('release')).toHaveLength(1)
  })

  it('a refused acquire that reaches a node after its timeout leaves no vote, and its claim has ended', async () => {
    const { client, clock, servers } = createVirtualQuorum(5)
    const holder = client()
    holder.hangConnections(3, 4) // leaves nodes 3 and 4 free
    await holder.acquireOrThrow('b')
    const contender = client()
    // Nodes 0 to 2 refuse immediately, and node 3 votes. The acquire reaches node 4 only after it has timed out.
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
    // Nodes 0 and 1 refuse immediately. Node 2 votes at 5 ms, and that vote is undone before the retry at 10 ms.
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
    // Node 2 votes after the refusal. The release of that vote is lost, and the first withdrawal fails.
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
    // The acquire for node 2 is delayed far beyond its timeout, so the withdrawal of the claim overtakes it.
    holder.connections[2]?.next('acquire', { delayBeforeMs: TTL_MS / 2 })
    await holder.acquireOrThrow('a')

    expect(await holder.release('a')).toBe('released')
    await clock.advance(TTL_MS)

    expect(await servers[2]?.inspect()).toBeNull()
  })

  it('a release waits for an unanswered acquire on the same node', async () => {
    const { client, clock, servers } = createVirtualQuorum(3)
    const holder = client()
    // Nodes 0 and 1 grant the lease, which is released while the delayed acquire is still in flight to node 2.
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
    // All nodes vote immediately, but the replies of nodes 1 and 2 are delayed until after the withdrawal.
    for (const index of [1, 2]) contender.connections[index]?.next('acquire', { delayAfterMs: NODE_TIMEOUT_MS / 2 })
    const acquiring = contender.store.acquire(contender.makeAcquireRequest('a'))
    await clock.settle()

    await contender.store.withdraw('k', 'a')

    expect((await contender.advanceUntilSettled(acquiring)).answer).toMatchObject({ is: 'held', because: 'ended' })
    await clock.advance(TTL_MS / 2)
    expect(await holders()).toEqual([undefined, undefined, undefined])
  })
})
