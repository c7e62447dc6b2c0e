// Races between several requests of one claim, and between a request and the end of its claim. Each test fails without
// the guard that it covers.
import { describe, expect, it } from 'vitest'
import { StoreError } from '../../../../src/index.js'
import { createVirtualQuorum, expectStoreError, NODE_TIMEOUT_MS, readToken, TTL_MS } from '../virtual-quorum.js'

/** `b` holds nodes 0 and 1 of three, until `free` releases it. */
async function heldByOther() {
  const made = createVirtualQuorum(3)
  const two = made.client()
  two.hangConnections(2)
  await two.acquireOrThrow('b')
  const one = made.client()
  const free = () => two.store.release({ key: 'k', claim: 'b', token: 1, holder: 'b' })
  return {
    ...made,
    one,
    free,
    ask: () => one.store.acquire(one.makeAcquireRequest('a')).catch((error: Error) => error),
  }
}

describe('two attempts of one claim', () => {
  it.each([
    ['before', 40],
    ['after', 60],
  ])(
    'one is granted while the other is refused, whose only vote came %s the refusals: nothing is undone',
    async (_, voteMs) => {
      const { one, free, ask, clock, holders } = await heldByOther()
      for (const index of [0, 1]) one.connections[index]?.next('acquire', { delayAfterMs: 50 })
      one.connections[2]?.next('acquire', { delayAfterMs: voteMs })
      const first = ask()
      await clock.advance(10)
      await free()
      expect(await clock.advanceUntil(ask())).toMatchObject({ is: 'granted' })
      await clock.advanceUntil(first)
      await clock.advance(5 * NODE_TIMEOUT_MS)
      expect(await holders()).toEqual(['a', 'a', 'a'])
      for (const to of one.connections) expect(to.callsOf('withdraw')).toEqual([])
      expect(await one.renew('a')).toBe('renewed')
    },
  )

  it('a late vote for the first attempt is kept while the second is under way', async () => {
    const { one, free, ask, clock, holders } = await heldByOther()
    for (const index of [0, 1]) one.connections[index]?.next('acquire', { delayAfterMs: 20 }, { delayAfterMs: 20 })
    one.connections[2]?.next('acquire', { delayAfterMs: 30 }, { delayAfterMs: 20 })
    const first = ask()
    await clock.advance(10)
    await free()
    expect(await clock.advanceUntil(first)).toMatchObject({ is: 'held' })
    const second = ask()
    expect(await clock.advanceUntil(second)).toMatchObject({ is: 'granted' })
    await clock.advance(5 * NODE_TIMEOUT_MS)
    expect(await holders()).toEqual(['a', 'a', 'a'])
  })

  it('when one attempt fails and withdraws the claim, the votes of the other are discarded', async () => {
    const { client, clock, holders } = createVirtualQuorum(3)
    const one = client()
    const ask = () => one.store.acquire(one.makeAcquireRequest('a')).catch((error: Error) => error)
    for (const to of one.connections) to.next('acquire', { delayAfterMs: 50 }, { dropBefore: 'error' })
    const first = ask()
    await clock.advance(10)
    expectStoreError(await clock.advanceUntil(ask()), 'none')
    expect(await clock.advanceUntil(first)).toMatchObject({ is: 'held', because: 'ended' })
    await clock.advance(5 * NODE_TIMEOUT_MS)
    expect(await holders()).toEqual([undefined, undefined, undefined])
  })
})

describe('undoing votes', () => {
  it('a vote is undone when another claim has a majority, which ends the refused claim', async () => {
    const { one, free, ask, clock, servers } = await heldByOther()
    for (const index of [0, 1]) one.connections[index]?.next('acquire', { delayAfterMs: 5 })
    const held = { is: 'held', because: 'held', holder: 'holder of b' }
    expect(await clock.advanceUntil(ask())).toMatchObject(held)
    await clock.advance(NODE_TIMEOUT_MS)
    expect(await servers[2]?.holder()).toBeUndefined()
    expect(one.connections.map((to) => to.callsOf('release').length)).toEqual([0, 0, 1])
    await free()
    expect(await clock.advanceUntil(ask())).toMatchObject({ is: 'held', because: 'ended' })
    expect(one.connections.map((to) => to.callsOf('acquire').length)).toEqual([1, 1, 1])
  })

  it('a refused claim is withdrawn from a failed node that may have granted it', async () => {
    const { one, ask, clock, servers } = await heldByOther()
    for (const index of [0, 1]) one.connections[index]?.next('acquire', { delayAfterMs: 5 })
    one.connections[2]?.next('acquire', { dropAfter: 'error' })
    expect(await clock.advanceUntil(ask())).toMatchObject({ is: 'held' })
    await clock.advance(NODE_TIMEOUT_MS)
    expect(await servers[2]?.holder()).toBeUndefined()
  })

  it('the late grant of a recently restarted node is undone', async () => {
    const { client, clock, servers } = createVirtualQuorum(3, undefined, { waitAfterLossMs: TTL_MS })
    const two = client()
    two.hangConnections(2)
    await two.acquireOrThrow('b')
    servers[2]?.restartEmpty()
    const one = client()
    one.connections[2]?.next('acquire', { delayAfterMs: 20 })
    expect(await one.acquire('a')).toMatchObject({ is: 'held' })
    await clock.advance(NODE_TIMEOUT_MS)
    expect(await servers[2]?.holder()).toBeUndefined()
  })
})

it('a grant is undone when the node then fails to report its uptime', async () => {
  const { client, clock, servers } = createVirtualQuorum(3)
  const two = client()
  two.hangConnections(2)
  await two.acquireOrThrow('b')
  const one = client({ waitAfterLossMs: TTL_MS })
  const fail = async () => Promise.reject(new StoreError('the connection was closed', { outcome: 'none' }))
  Object.assign(one.connections[2] as object, { keptForMs: fail })
  expect(await one.acquire('a')).toMatchObject({ is: 'held' })
  await clock.advance(5 * NODE_TIMEOUT_MS)
  expect(await servers[2]?.holder()).toBeUndefined()
})

describe('a handover', () => {
  it('a handover cancels a running attempt of the replaced claim', async () => {
    const { client, clock, holders } = createVirtualQuorum(3)
    const one = client()
    for (const to of one.connections) to.next('acquire', { delayAfterMs: 50 })
    const first = one.store.acquire(one.makeAcquireRequest('a'))
    await clock.advance(10)
    expect(await one.acquire('b', { replaces: 'a' })).toMatchObject({ is: 'granted', replaced: true })
    expect(await clock.advanceUntil(first)).toMatchObject({ is: 'held', because: 'ended' })
    expect(await holders()).toEqual(['b', 'b', 'b'])
  })

  it('a handover from an expired claim reports replaced: false, although a slow node still has it (G10)', async () => {
    const { client, clock, servers } = createVirtualQuorum(3)
    const one = client()
    one.connections[0]?.next('acquire', { delayBeforeMs: 50 })
    await one.acquireOrThrow('a')
    await clock.advance(TTL_MS)
    expect(await servers[0]?.holder()).toBe('a')
    for (const to of one.connections.slice(2)) to.next('acquire', { delayAfterMs: 50 }, { delayAfterMs: 50 })
    expect(await one.acquire('b', { replaces: 'a' })).toMatchObject({ is: 'granted', replaced: false })
    expect(await one.acquire('b', { replaces: 'a' })).toMatchObject({ is: 'granted', replaced: false })
  })

  it('healing of the old claim does not undo a handover', async () => {
    const { client, clock, servers, holders } = createVirtualQuorum(3)
    const one = client()
    await one.acquireOrThrow('a')
    servers[1]?.restartEmpty()
    one.connections[1]?.next('renew', { delayAfterMs: 20 })
    const renewal = one.store.renew([{ key: 'k', claim: 'a', ttlMs: TTL_MS }])
    await clock.advance(10)
    one.connections[1]?.next('acquire', { dropBefore: true })
    expect(await one.acquire('b', { replaces: 'a' })).toMatchObject({ is: 'granted' })
    await clock.advanceUntil(renewal)
    await clock.advance(5 * NODE_TIMEOUT_MS)
    expect(await holders()).toEqual(['b', 'b', 'b'])
  })

  it('a failed handover ends both claims on every node', async () => {
    const { client, clock, holders } = createVirtualQuorum(3)
    const one = client()
    await one.acquireOrThrow('a')
    for (const index of [1, 2]) one.connections[index]?.next('acquire', { dropBefore: 'error' })
    expectStoreError(await one.acquire('b', { replaces: 'a' }), 'none')
    await clock.advance(5 * NODE_TIMEOUT_MS)
    expect(await holders()).toEqual([undefined, undefined, undefined])
  })

  it('a refused handover ends both claims on the nodes that it may still reach', async () => {
    const { one, clock, servers } = await heldByOther()
    await servers[2]?.connect().acquire(one.makeAcquireRequest('a'))
    one.connections[2]?.next('acquire', { dropBefore: true })
    expect(await one.acquire('c', { replaces: 'a' })).toMatchObject({ is: 'held' })
    await clock.advance(5 * NODE_TIMEOUT_MS)
    expect(await servers[2]?.holder()).toBeUndefined()
  })
})

describe('a revoked lease', () => {
  it('a revoked lease lasts until its expiry, even if its claim is granted again by an empty node', async () => {
    const { client, clock, servers } = createVirtualQuorum(3)
    const one = client()
    await one.acquireOrThrow('a')
    expect((await one.advanceUntilSettled(one.store.revoke('k'))).answer).toMatchObject({ claim: 'a' })
    servers[2]?.restartEmpty()
    for (const index of [0, 1]) one.connections[index]?.next('acquire', { delayAfterMs: 5 })
    expect(await one.acquire('a')).toMatchObject({ is: 'held', because: 'revoked' })
    await clock.advance(5 * NODE_TIMEOUT_MS)
    expect(await client().acquire('c')).toMatchObject({ is: 'held' })
  })

  it('a revoked lease stays on all nodes after its renewal is refused', async () => {
    const { client, clock, servers } = createVirtualQuorum(5)
    const one = client()
    await one.acquireOrThrow('a')
    for (const index of [0, 1, 2]) await servers[index]?.connect().revoke('k')
    expect(await one.renew('a')).toBe('lost: revoked')
    await clock.advance(5 * NODE_TIMEOUT_MS)
    for (const to of one.connections) expect(to.callsOf('withdraw')).toEqual([])
  })

  it('a forced revocation also frees a node that did not answer', async () => {
    const { client, clock, holders } = createVirtualQuorum(3)
    const one = client()
    await one.acquireOrThrow('a')
    one.connections[2]?.next('revoke', { dropBefore: true })
    expect((await one.advanceUntilSettled(one.store.revoke('k', { force: true }))).answer).toMatchObject({ claim: 'a' })
    await clock.advance(5 * NODE_TIMEOUT_MS)
    expect(await holders()).toEqual([undefined, undefined, undefined])
  })
})

describe('a renewal', () => {
  it('the renewal of a healed node does not count shortly after its restart', async () => {
    const { client, servers, clock, holders } = createVirtualQuorum(3)
    const one = client({ waitAfterLossMs: TTL_MS })
    await one.acquireOrThrow('a')
    servers[1]?.restartEmpty()
    expect(await one.renew('a')).toBe('renewed')
    await clock.advance(1)
    expect(await holders()).toEqual(['a', 'a', 'a'])
    one.hangConnections(2)
    expect(await one.renew('a')).toBe('unknown')
  })

  it('a renewal that is missing from the answer of a node counts as unknown', async () => {
    const { client } = createVirtualQuorum(3)
    const one = client()
    await one.acquireOrThrow('a')
    for (const to of one.connections.slice(1)) Object.assign(to, { renew: async () => [] })
    expect(await one.renew('a')).toBe('unknown')
  })

  it('a renewal rejects when it finds that two nodes are one server', async () => {
    const { client } = createVirtualQuorum(2)
    const one = client({ indexes: [0, 1, 0] })
    const { answer } = await one.advanceUntilSettled(one.store.renew([{ key: 'k', claim: 'a', ttlMs: TTL_MS }]))
    expect(answer).toMatchObject({ code: 'INVALID_ARGUMENT', option: 'stores[2]' })
  })

  it('a renewal heals the node that answered last', async () => {
    const { client, servers, clock, holders } = createVirtualQuorum(3)
    const one = client()
    await one.acquireOrThrow('a')
    servers[1]?.restartEmpty()
    one.connections[1]?.next('renew', { delayAfterMs: 20 })
    expect(await one.renew('a')).toBe('renewed')
    await clock.advance(NODE_TIMEOUT_MS)
    expect(await holders()).toEqual(['a', 'a', 'a'])
  })

  it('a renewal extends the local state, so healing after the first ttl needs no inspection', async () => {
    const { client, servers, clock, holders } = createVirtualQuorum(3)
    const one = client()
    await one.acquireOrThrow('a')
    await clock.advance(0.6 * TTL_MS)
    expect(await one.renew('a')).toBe('renewed')
    await clock.advance(0.6 * TTL_MS)
    servers[1]?.restartEmpty()
    expect(await one.renew('a')).toBe('renewed')
    await clock.advance(1)
    expect(await holders()).toEqual(['a', 'a', 'a'])
    for (const to of one.connections) expect(to.callsOf('inspect')).toEqual([])
  })

  it('the ttl of a renewal counts from its request, and healing that arrives later is undone', async () => {
    const { client, servers, clock } = createVirtualQuorum(3)
    const one = client({ nodeTimeoutMs: 2 * TTL_MS })
    await one.acquireOrThrow('a')
    await clock.advance(0.8 * TTL_MS)
    servers[1]?.restartEmpty()
    for (const to of one.connections) to.next('renew', { delayAfterMs: 0.9 * TTL_MS })
    one.connections[1]?.next('acquire', { delayBeforeMs: 0.3 * TTL_MS })
    expect(await one.renew('a')).toBe('renewed')
    await clock.advance(0.5 * TTL_MS)
    expect(await servers[1]?.inspect()).toMatchObject({ state: 'free', changes: 1 })
  })

  it('an adopted lease is healed with the greatest token of a majority, in any order of answers', async () => {
    const { client, servers, clock } = createVirtualQuorum(5)
    const one = client()
    one.hangConnections(0)
    const { token } = await one.acquireOrThrow('a', { tokenFloor: 2 ** 51 })
    await servers[0]?.connect().acquire(one.makeAcquireRequest('a', { tokenFloor: 1 })) // reached by an earlier round only
    servers[4]?.restartEmpty()
    const other = client()
    expect(await other.renew('a')).toBe('renewed')
    await clock.advance(NODE_TIMEOUT_MS)
    expect(await readToken(servers[4])).toBe(token)
  })
})

describe('the ttl', () => {
  it('the granted ttl is the shortest among the majority', async () => {
    const { client } = createVirtualQuorum(3)
    const one = client()
    const { acquire } = one.connections[0] as (typeof one.connections)[number]
    Object.assign(one.connections[0] as object, {
      acquire: async (...given: Parameters<typeof acquire>) => ({ ...(await acquire(...given)), ttlMs: 9 * TTL_MS }),
    })
    one.connections[2]?.next('acquire', { delayAfterMs: 5 })
    expect(await one.acquireOrThrow('a')).toMatchObject({ ttlMs: TTL_MS })
  })
})

describe('an answer that comes after its timeout', () => {
  it('after a late answer to its acquire, a claim is released on that node', async () => {
    const { client, clock, servers } = createVirtualQuorum(3)
    const one = client({ answersLate: true })
    one.connections[2]?.next('acquire', { delayBeforeMs: 3 * NODE_TIMEOUT_MS })
    await one.acquireOrThrow('a')
    await clock.advance(4 * NODE_TIMEOUT_MS)
    expect(await servers[2]?.holder()).toBe('a')
    expect(await one.release('a')).toBe('released')
    await clock.advance(1)
    expect(one.connections[2]?.callsOf('release')).toHaveLength(1)
    expect(one.connections[2]?.callsOf('withdraw')).toEqual([])
  })

  it('a late answer triggers no release on a node where the claim was withdrawn', async () => {
    const { client, clock, servers } = createVirtualQuorum(3)
    const one = client({ answersLate: true })
    one.connections[2]?.next('acquire', { delayBeforeMs: 3 * NODE_TIMEOUT_MS })
    one.connections[2]?.always('withdraw', { delayAfterMs: 5 * NODE_TIMEOUT_MS })
    await one.acquireOrThrow('a')
    expect(await one.release('a')).toBe('released')
    await clock.advance(4 * NODE_TIMEOUT_MS)
    expect(await servers[2]?.holder()).toBeUndefined()
    expect(one.connections[2]?.callsOf('release')).toEqual([])
  })
})

describe('the end of a claim', () => {
  it('a release cancels an attempt that is under way', async () => {
    const { client, clock, holders } = createVirtualQuorum(3)
    const one = client()
    await one.acquireOrThrow('a')
    for (const to of one.connections) to.next('acquire', { delayAfterMs: 50 })
    const again = one.store.acquire(one.makeAcquireRequest('a'))
    await clock.advance(10)
    const release = one.store.release({ key: 'k', claim: 'a', token: 1, holder: 'a' })
    expect(await clock.advanceUntil(again)).toMatchObject({ is: 'held', because: 'ended' })
    await clock.advanceUntil(release)
    await clock.advance(NODE_TIMEOUT_MS)
    expect(await holders()).toEqual([undefined, undefined, undefined])
  })

  it('a withdrawal is retried until the node confirms it', async () => {
    const { client, clock, servers } = createVirtualQuorum(3)
    const one = client()
    await one.acquireOrThrow('a')
    one.connections[2]?.next('withdraw', { dropBefore: true }, { dropBefore: 'error' })
    await one.advanceUntilSettled(one.store.withdraw('k', 'a'))
    await clock.advance(20 * NODE_TIMEOUT_MS)
    expect(await servers[2]?.holder()).toBeUndefined()
    expect(one.connections[2]?.callsOf('withdraw')).toHaveLength(3)
  })

  it('nodes do not count for a claim while it is being withdrawn from them', async () => {
    const { client, clock } = createVirtualQuorum(3)
    const one = client()
    for (const to of one.connections) to.next('withdraw', { delayBeforeMs: 50 })
    const withdrawal = one.store.withdraw('k', 'a')
    await clock.advance(10)
    expect(await one.acquire('a')).toMatchObject({ is: 'held', because: 'ended' })
    await clock.advanceUntil(withdrawal)
    for (const to of one.connections) expect(to.callsOf('acquire')).toEqual([])
  })

  it('withdrawals are sent a few at a time, and abandoned after a minute', async () => {
    const { client, clock } = createVirtualQuorum(3)
    const one = client()
    one.connections[2]?.hang('withdraw')
    const keys = Array.from({ length: 100 }, (_, i) => `k${i}`)
    for (const key of keys) await one.store.acquire(one.makeAcquireRequest('a', { key }))
    await Promise.all(keys.map((key) => one.advanceUntilSettled(one.store.withdraw(key, 'a'))))
    await clock.advance(1.5 * NODE_TIMEOUT_MS)
    const onTheirWay = one.connections[2]?.callsOf('withdraw').filter(({ state }) => state === 'waiting')
    expect(onTheirWay).toHaveLength(16)
    await clock.advance(120_000)
    const atEnd = one.connections[2]?.callsOf('withdraw').length
    await clock.advance(120_000)
    expect(one.connections[2]?.callsOf('withdraw')).toHaveLength(atEnd ?? 0)
  })
})

describe('a request that was never sent', () => {
  it('a request that times out during the check of the server id has the outcome none, and is never sent', async () => {
    const { client, clock } = createVirtualQuorum(1)
    const one = client()
    const to = one.connections[0] as (typeof one.connections)[number]
    Object.assign(to, { serverId: () => new Promise((resolve) => void clock.setTimer(150, () => resolve('server 0'))) })
    const answer = await one.acquire('a')
    expect(answer).toBeInstanceOf(StoreError)
    expectStoreError(answer, 'none')
    await clock.advance(1_000)
    expect(to.callsOf('acquire')).toEqual([])
  })
})
