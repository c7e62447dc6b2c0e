// The answers of a quorum, and the records that it leaves, when nodes hang, throw, restart empty or are cut off.
import { describe, expect, it } from 'vitest'
import { createLeases, fixed, StoreError } from '../../../../src/index.js'
import { seededRandom } from '../../../../src/testing/index.js'
import { captureWarningsWithCode } from '../../../core/expected-warnings.js'
import { createVirtualQuorum, expectStoreError, NODE_TIMEOUT_MS, readToken, TTL_MS } from '../virtual-quorum.js'

describe('closed right after a release', () => {
  it('close waits until a slow node has received the release', async () => {
    const { client, clock, holders } = createVirtualQuorum(3)
    const one = client({ closeStores: true })
    one.connections[2]?.always('acquire', { delayAfterMs: NODE_TIMEOUT_MS / 2 })
    await one.acquireOrThrow('a')
    expect(await one.release('a')).toBe('released')
    const { tookMs } = await one.advanceUntilSettled(one.store.close())
    expect(tookMs).toBe(NODE_TIMEOUT_MS / 2)
    await clock.advance(1)
    expect(await holders()).toEqual([undefined, undefined, undefined])
  })

  it('close waits for a hung node for at most one node timeout', async () => {
    const { client } = createVirtualQuorum(3)
    const one = client({ closeStores: true })
    one.hangConnections(2)
    await one.acquireOrThrow('a')
    expect(await one.release('a')).toBe('released')
    expect((await one.advanceUntilSettled(one.store.close())).tookMs).toBe(NODE_TIMEOUT_MS)
  })
})

describe('with some of five nodes hung', () => {
  it.each([1, 2])('%i hung: acquires, renews, refuses and releases without a wait', async (hung) => {
    const { client, clock, holders } = createVirtualQuorum(5)
    const one = client()
    one.hangConnections(...[1, 3].slice(0, hung))
    for (let round = 0; round < 3; round++) {
      const claim = `a${round}`
      expect(await one.advanceUntilSettled(one.store.acquire(one.makeAcquireRequest(claim)))).toMatchObject({
        answer: { is: 'granted' },
        tookMs: 0,
      })
      expect(await one.advanceUntilSettled(one.store.acquire(one.makeAcquireRequest('b')))).toMatchObject({
        answer: { is: 'held' },
        tookMs: 0,
      })
      expect(await one.renew(claim)).toBe('renewed')
      expect(await one.release(claim)).toBe('released')
      await clock.advance(3 * NODE_TIMEOUT_MS)
    }
    one.healConnections(1, 3)
    await clock.advance(10_000)
    expect(await holders()).toEqual([undefined, undefined, undefined, undefined, undefined])
  })

  it('3 hung: every operation is unknown within one node timeout, and never "held"', async () => {
    const { client, clock } = createVirtualQuorum(5)
    const one = client()
    await one.acquireOrThrow('a')
    await clock.advance(1)
    one.hangConnections(0, 1, 2)
    for (const claim of ['a', 'b']) {
      const { answer, tookMs } = await one.advanceUntilSettled(one.store.acquire(one.makeAcquireRequest(claim)))
      expectStoreError(answer, 'unknown') // of "b" as well: those that hung may have granted it
      expect(tookMs).toBe(NODE_TIMEOUT_MS)
    }
    expect(await one.renew('a')).toBe('unknown')
    const operations: (() => Promise<unknown>)[] = [
      () => one.store.inspect('k'),
      () => one.store.revoke('k'),
      () => one.store.withdraw('k', 'a'),
      () => one.store.release({ key: 'k', claim: 'a', token: 1, holder: 'a' }),
    ]
    for (const operation of operations) expectStoreError((await one.advanceUntilSettled(operation())).answer, 'unknown')
  })

  it('1 hung and 1 taken by a rival: the outcome is unknown, and the claim is withdrawn', async () => {
    const { client, clock, servers, holders } = createVirtualQuorum(3)
    await servers[0]?.connect().acquire(client().makeAcquireRequest('rival'))
    const one = client()
    one.connections[2]?.next('acquire', { dropAfter: true }) // applied, but the reply is lost
    const { answer } = await one.advanceUntilSettled(one.store.acquire(one.makeAcquireRequest('a')))
    expectStoreError(answer, 'unknown')
    expect(String(answer)).toContain('1 granted, 1 held by others')
    await clock.advance(5 * NODE_TIMEOUT_MS)
    expect(await holders()).toEqual(['rival', undefined, undefined])
    expect(await one.acquire('a')).toMatchObject({ because: 'ended' })
  })

  it('a hung node is waited for during at most a third of the call timeout', async () => {
    const { client } = createVirtualQuorum(3)
    const one = client()
    one.hangConnections(1, 2)
    const { answer, tookMs } = await one.advanceUntilSettled(
      one.store.acquire(one.makeAcquireRequest('a'), { timeoutMs: 93 }),
    )
    expectStoreError(answer, 'unknown')
    expect(tookMs).toBeCloseTo(30, 5)
  })
})

describe('a node that throws', () => {
  it('an error of a node counts neither as a grant nor as a refusal', async () => {
    const { client, servers } = createVirtualQuorum(3)
    const one = client()
    const two = client()
    await servers[0]?.connect().acquire(two.makeAcquireRequest('rival'))
    one.connections[1]?.next('acquire', { dropBefore: 'error' })
    one.connections[2]?.next('acquire', { dropBefore: 'error' })
    expectStoreError(await one.acquire('a'), 'none')
    one.connections[1]?.next('acquire', { fail: new Error('broken') })
    one.connections[2]?.next('acquire', { fail: new Error('broken') })
    const answer = await one.acquire('b')
    expectStoreError(answer, 'unknown')
    expect(String(answer)).toContain('node 1 (server 1) failed during an acquire: broken')
  })

  it.each([0, 1, 2])('a held key is reported as held although node %i fails at once', async (down) => {
    const { client } = createVirtualQuorum(3)
    await client().acquireOrThrow('b')
    const one = client()
    one.connections[down]?.always('acquire', { dropBefore: 'error' })
    for (const [index, to] of one.connections.entries())
      if (index !== down) to.always('acquire', { delayAfterMs: 5 * index + 1 })
    expect(await one.acquire('a')).toMatchObject({ is: 'held', because: 'held', holder: 'holder of b' })
  })

  it('the outcome is none if no majority can have applied the acquire, and otherwise unknown', async () => {
    const { client, holders, clock } = createVirtualQuorum(3)
    const one = client()
    for (const to of one.connections) to.next('acquire', { dropBefore: 'error' })
    expectStoreError(await one.acquire('a'), 'none')
    one.connections[0]?.next('acquire', { dropBefore: 'error' })
    one.connections[1]?.next('acquire', { dropBefore: 'error' })
    expectStoreError(await one.acquire('b'), 'none')
    await clock.advance(1)
    expect(await holders()).toEqual([undefined, undefined, undefined])
    for (const to of one.connections) to.next('acquire', { dropAfter: 'error' })
    expectStoreError(await one.acquire('c'), 'unknown')
    expect(await holders()).toEqual(['c', 'c', 'c'])
    expect(await one.acquire('c')).toMatchObject({ is: 'granted' })
  })

  it('an error about the request itself is passed on unchanged', async () => {
    const { client } = createVirtualQuorum(3)
    const one = client()
    const wrong = new (await import('../../../../src/index.js')).InvalidArgumentError('key', 'k', 'must be nicer')
    for (const to of one.connections) to.next('acquire', { fail: wrong })
    expect(await one.acquire('a')).toBe(wrong)
  })
})

describe('late answers', () => {
  it('a grant that arrives after the refusal is undone', async () => {
    const { client, clock, servers } = createVirtualQuorum(3)
    const two = client()
    two.hangConnections(2)
    await two.acquireOrThrow('b')
    const one = client()
    one.connections[2]?.next('acquire', { delayBeforeMs: NODE_TIMEOUT_MS / 2 })
    expect(await one.acquire('a')).toMatchObject({ is: 'held', because: 'held' })
    await clock.advance(NODE_TIMEOUT_MS)
    expect(await servers[2]?.holder()).toBeUndefined()
    expect(one.connections[2]?.callsOf('release')).toHaveLength(1)
  })

  it('a grant that arrives after the timeout is undone, which ends the claim', async () => {
    const { client, clock, servers } = createVirtualQuorum(5)
    const two = client()
    two.hangConnections(3, 4)
    await two.acquireOrThrow('b')
    const one = client()
    one.connections[4]?.next('acquire', { delayBeforeMs: 3 * NODE_TIMEOUT_MS })
    expect(await one.acquire('a')).toMatchObject({ is: 'held', because: 'held' })
    await clock.advance(5 * NODE_TIMEOUT_MS)
    expect([await servers[3]?.holder(), await servers[4]?.holder()]).toEqual([undefined, undefined])
    expect(await one.acquire('a')).toMatchObject({ is: 'held', because: 'ended' })
    await two.release('b')
    expect(await one.acquire('c')).toMatchObject({ is: 'granted' })
  })

  it('a late vote for an earlier attempt is undone when the later attempt is refused', async () => {
    const { client, clock, servers } = createVirtualQuorum(3)
    const two = client()
    await two.acquireOrThrow('b')
    const one = client()
    for (const index of [0, 1]) one.connections[index]?.next('acquire', {}, { delayAfterMs: 50 })
    one.connections[2]?.next('acquire', { delayBeforeMs: 30, delayAfterMs: 5 }, { delayAfterMs: 40 })
    const answers = [one.store.acquire(one.makeAcquireRequest('a')), one.store.acquire(one.makeAcquireRequest('a'))]
    await clock.advance(20)
    await two.store.release({ key: 'k', claim: 'b', token: 1, holder: 'b' })
    expect(await clock.advanceUntil(Promise.all(answers))).toMatchObject([{ because: 'held' }, { because: 'held' }])
    await clock.advance(5 * NODE_TIMEOUT_MS)
    expect(await servers[2]?.holder()).toBeUndefined()
  })

  it('a node whose vote is being undone does not count for the claim', async () => {
    const { client, clock } = createVirtualQuorum(3)
    const two = client()
    two.hangConnections(2)
    await two.acquireOrThrow('b')
    const one = client()
    one.connections[2]?.next('acquire', { delayBeforeMs: 5 })
    one.connections[2]?.always('withdraw', { delayBeforeMs: 50 })
    expect(await one.acquire('a')).toMatchObject({ is: 'held', because: 'held' })
    await clock.advance(10)
    await two.store.release({ key: 'k', claim: 'b', token: 1, holder: 'b' })
    one.hangConnections(0)
    expect(await one.acquire('a')).toMatchObject({ is: 'held', because: 'ended' })
    expect(one.connections[2]?.callsOf('acquire')).toHaveLength(1)
  })

  it('a vote whose release is lost is withdrawn, until the node confirms it', async () => {
    const { client, clock, servers } = createVirtualQuorum(3)
    const two = client()
    two.hangConnections(2)
    await two.acquireOrThrow('b')
    const one = client()
    one.connections[2]?.next('acquire', { delayBeforeMs: 5 })
    one.connections[2]?.next('release', { dropBefore: true })
    one.connections[2]?.next('withdraw', { dropBefore: 'error' })
    expect(await one.acquire('a')).toMatchObject({ is: 'held' })
    await clock.advance(1_000)
    expect(await servers[2]?.inspect()).toMatchObject({ state: 'free', changes: 1 })
    expect(one.connections[2]?.callsOf('withdraw')).toHaveLength(2)
  })

  it('a grant that comes after the release is refused', async () => {
    const { client, clock, servers } = createVirtualQuorum(3)
    const one = client()
    one.connections[2]?.next('acquire', { delayBeforeMs: TTL_MS / 2 })
    await one.acquireOrThrow('a')
    expect(await one.release('a')).toBe('released')
    await clock.advance(TTL_MS)
    expect(await servers[2]?.inspect()).toBeNull()
  })

  it('a release waits for an unanswered acquire on the same node', async () => {
    const { client, clock, servers } = createVirtualQuorum(3)
    const one = client()
    one.connections[2]?.next('acquire', { delayBeforeMs: NODE_TIMEOUT_MS / 2 })
    await one.acquireOrThrow('a')
    expect(await one.release('a')).toBe('released')
    expect(one.connections[2]?.callsOf('release')).toHaveLength(0)
    await clock.advance(NODE_TIMEOUT_MS)
    expect(await servers[2]?.inspect()).toMatchObject({ state: 'free', changes: 1 })
    expect(one.connections[2]?.callsOf('release')).toHaveLength(1)
    expect(one.connections[2]?.callsOf('withdraw')).toHaveLength(0)
  })

  it('a release that has waited too long is replaced by a withdrawal', async () => {
    const { client, clock, servers } = createVirtualQuorum(3)
    const one = client()
    one.connections[2]?.next('acquire', { delayBeforeMs: 3 * NODE_TIMEOUT_MS })
    one.connections[2]?.always('withdraw', { delayAfterMs: 5 * NODE_TIMEOUT_MS })
    await one.acquireOrThrow('a')
    expect(await one.release('a')).toBe('released')
    await clock.advance(4 * NODE_TIMEOUT_MS)
    expect(await servers[2]?.holder()).toBeUndefined()
    expect(one.connections[2]?.callsOf('release')).toHaveLength(0)
  })

  it('an acquire that is withdrawn midway is not granted by its earlier votes', async () => {
    const { client, clock, holders } = createVirtualQuorum(3)
    const one = client()
    for (const index of [1, 2]) one.connections[index]?.next('acquire', { delayAfterMs: NODE_TIMEOUT_MS / 2 })
    const answer = one.store.acquire(one.makeAcquireRequest('a'))
    await clock.settle()
    await one.store.withdraw('k', 'a')
    expect((await one.advanceUntilSettled(answer)).answer).toMatchObject({ is: 'held', because: 'ended' })
    await clock.advance(TTL_MS / 2)
    expect(await holders()).toEqual([undefined, undefined, undefined])
  })
})

describe('healing', () => {
  it('a node that restarted empty gets the lease and its token at the next renewal', async () => {
    const { client, servers, holders, clock } = createVirtualQuorum(3)
    const one = client()
    const grant = await one.acquireOrThrow('a', { meta: { job: 1 } })
    servers[1]?.restartEmpty()
    expect(await one.renew('a')).toBe('renewed')
    await clock.advance(1)
    expect(await holders()).toEqual(['a', 'a', 'a'])
    expect(await servers[1]?.inspect()).toMatchObject({ token: grant.token, holder: 'holder of a', meta: { job: 1 } })
    // After healing, another node may fail.
    servers[0]?.restartEmpty()
    expect(await client().acquire('b')).toMatchObject({ is: 'held', holder: 'holder of a' })
    expect(await one.renew('a')).toBe('renewed')
  })

  it('no node is healed without a renewal by a majority, or after the lease has ended', async () => {
    const { client, servers, clock } = createVirtualQuorum(5)
    const one = client()
    await one.acquireOrThrow('a')
    servers[0]?.restartEmpty()
    one.hangConnections(2, 3, 4)
    expect(await one.renew('a')).toBe('unknown')
    await clock.advance(1)
    expect(await servers[0]?.holder()).toBeUndefined()
    one.healConnections(2, 3, 4)
    one.connections[0]?.next('renew', { delayAfterMs: NODE_TIMEOUT_MS / 2 })
    expect(await one.renew('a')).toBe('renewed')
    expect(await one.release('a')).toBe('released')
    await clock.advance(NODE_TIMEOUT_MS)
    expect(await servers[0]?.holder()).toBeUndefined()
  })

  it('a healing request that arrives after the lease has ended is undone', async () => {
    const { client, servers, clock } = createVirtualQuorum(3)
    const one = client({ nodeTimeoutMs: 2 * TTL_MS })
    await one.acquireOrThrow('a')
    servers[1]?.restartEmpty()
    one.connections[1]?.always('acquire', { delayBeforeMs: 1.5 * TTL_MS })
    expect(await one.renew('a')).toBe('renewed')
    await clock.advance(1.6 * TTL_MS)
    expect(await servers[1]?.inspect()).toMatchObject({ state: 'free', changes: 1 })
  })

  it('a queued healing request is dropped when its lease ends', async () => {
    const { client, servers, clock } = createVirtualQuorum(3)
    const one = client()
    const keys = Array.from({ length: 20 }, (_, i) => `k${i}`)
    for (const key of keys) await one.store.acquire(one.makeAcquireRequest('a', { key }))
    servers[1]?.restartEmpty()
    one.connections[1]?.always('acquire', { delayBeforeMs: 10 })
    await one.store.renew(keys.map((key) => ({ key, claim: 'a', ttlMs: TTL_MS })))
    await one.store.release({ key: 'k19', claim: 'a', token: 1, holder: 'a' })
    await clock.advance(1_000)
    const healed = one.connections[1]?.callsOf('acquire').map(({ request }) => request.key) ?? []
    expect(healed.filter((key) => key === 'k18')).toHaveLength(2)
    expect(healed.filter((key) => key === 'k19')).toHaveLength(1)
  })

  it('healing waits while a rival has the node, and skips a revoked lease', async () => {
    const { client, servers, clock, holders } = createVirtualQuorum(3)
    const one = client()
    await one.acquireOrThrow('a')
    servers[1]?.restartEmpty()
    await servers[1]?.connect().acquire(one.makeAcquireRequest('x'))
    expect(await one.renew('a')).toBe('renewed')
    await clock.advance(1)
    expect(await holders()).toEqual(['a', 'x', 'a'])
    servers[1]?.restartEmpty()
    expect((await one.advanceUntilSettled(one.store.revoke('k'))).answer).toMatchObject({ claim: 'a' })
    expect(await one.renew('a')).toBe('lost: revoked')
    await clock.advance(1)
    expect(await servers[1]?.holder()).toBeUndefined()
    // The revoked lease stays until it expires, so that its holder has time to stop.
    expect(await client().acquire('b')).toMatchObject({ is: 'held' })
  })

  it('an adopted lease is healed with the greatest token of a majority', async () => {
    const { client, servers, holders, clock } = createVirtualQuorum(5)
    const one = client()
    one.hangConnections(4)
    const grant = await one.acquireOrThrow('a', { meta: { job: 1 }, tokenFloor: 2 ** 51 })
    // This node has a smaller token for the claim, as if only the first round had reached it.
    await servers[4]?.connect().acquire(one.makeAcquireRequest('a', { tokenFloor: 1, meta: { job: 1 } }))
    const other = client()
    servers[0]?.restartEmpty()
    expect(await other.renew('a')).toBe('renewed')
    await clock.advance(1)
    expect(await holders()).toEqual(['a', 'a', 'a', 'a', 'a'])
    expect(await servers[0]?.inspect()).toMatchObject({ token: grant.token, holder: 'holder of a', meta: { job: 1 } })
    expect(other.connections[1]?.callsOf('inspect')).toHaveLength(1)
    servers[1]?.restartEmpty()
    expect(await other.renew('a')).toBe('renewed')
    await clock.advance(1)
    expect(await readToken(servers[1])).toBe(grant.token)
    expect(other.connections[1]?.callsOf('inspect')).toHaveLength(1) // the token was read once
  })

  it('an adopted lease is not healed if it ends, is revoked, or cannot be read from a majority', async () => {
    const { client, servers, clock } = createVirtualQuorum(3)
    const one = client()
    const other = client()
    await one.acquireOrThrow('a')
    servers[0]?.restartEmpty()
    for (const to of other.connections) to.next('inspect', { delayAfterMs: 20 })
    expect(await other.renew('a')).toBe('renewed')
    expect(await other.release('a')).toBe('released')
    await clock.advance(NODE_TIMEOUT_MS)
    expect(await servers[0]?.inspect()).toBeNull()

    await one.acquireOrThrow('b')
    servers[0]?.restartEmpty()
    for (const to of other.connections) to.next('inspect', { delayBeforeMs: 20 })
    expect(await other.renew('b')).toBe('renewed')
    await servers[1]?.connect().revoke('k')
    await clock.advance(NODE_TIMEOUT_MS)
    expect(await servers[0]?.holder()).toBeUndefined()

    const more = createVirtualQuorum(3)
    await more.client().acquireOrThrow('c')
    const adopter = more.client()
    more.servers[0]?.restartEmpty()
    adopter.connections[1]?.next('inspect', { dropBefore: true })
    expect(await adopter.renew('c')).toBe('renewed')
    await more.clock.advance(2 * NODE_TIMEOUT_MS)
    expect(await more.servers[0]?.holder()).toBeUndefined()
    expect(await adopter.renew('c')).toBe('renewed') // and tries again
    await more.clock.advance(1)
    expect(await more.servers[0]?.holder()).toBe('c')
  })

  it('a thousand leases are healed a few at a time', async () => {
    const { client, servers, clock } = createVirtualQuorum(3)
    const one = client()
    const keys = Array.from({ length: 1000 }, (_, i) => `k${i}`)
    for (const key of keys) await one.store.acquire(one.makeAcquireRequest('a', { key }))
    servers[1]?.restartEmpty()
    const before = one.connections[1]?.callsOf('acquire').length ?? 0
    one.connections[1]?.always('acquire', { delayBeforeMs: 10 })
    await one.advanceUntilSettled(one.store.renew(keys.map((key) => ({ key, claim: 'a', ttlMs: TTL_MS }))))
    const under = () => (one.connections[1]?.callsOf('acquire').length ?? 0) - before
    expect(under()).toBeGreaterThan(0)
    expect(under()).toBeLessThan(50)
    await clock.advance(1_000)
    expect(under()).toBe(1000)
    expect(await servers[1]?.holder('k999')).toBe('a')
  })
})

describe('a node that restarted without its data', () => {
  /** `a` holds on a bare majority, one node of which comes back empty. */
  const bareMajority = async (waitAfterLossMs: number) => {
    const made = createVirtualQuorum(3)
    const one = made.client({ waitAfterLossMs })
    one.hangConnections(2)
    await one.acquireOrThrow('a')
    made.servers[1]?.restartEmpty()
    const two = made.client({ waitAfterLossMs })
    return { ...made, two }
  }

  it('without waitAfterLossMs, one empty node of a bare majority lets a second holder in', async () => {
    const { two } = await bareMajority(0)
    expect(await two.acquire('b')).toMatchObject({ is: 'granted' })
  })

  it('with waitAfterLossMs, a restarted node votes only after one ttl', async () => {
    const { two, clock, holders } = await bareMajority(TTL_MS)
    const answer = await two.acquire('b')
    expectStoreError(answer, 'none')
    expect(String(answer)).toContain('has no vote yet')
    await clock.advance(1)
    expect(await holders()).toEqual(['a', undefined, undefined])
    await clock.advance(TTL_MS)
    expect(await two.acquire('c')).toMatchObject({ is: 'granted' })
  })
})

describe('a recently restarted node', () => {
  it('a restarted node does not count in renewals until waitAfterLossMs has passed', async () => {
    const { client, servers, clock } = createVirtualQuorum(3)
    const one = client({ waitAfterLossMs: TTL_MS })
    await one.acquireOrThrow('a')
    servers[1]?.restartEmpty()
    one.hangConnections(2)
    expect(await one.renew('a')).toBe('unknown') // of nodes 0 and 1 only 0 has a vote
    one.healConnections(2)
    for (let round = 0; round < 4; round++) {
      await clock.advance(TTL_MS / 3)
      expect(await one.renew('a')).toBe('renewed')
    }
    one.hangConnections(2)
    expect(await one.renew('a')).toBe('renewed') // healed, and up for longer than a ttl
  })
})

describe('tokens', () => {
  it('a grant takes one round when the nodes agree on a token, even one ahead of the local clock', async () => {
    const { client, clock } = createVirtualQuorum(3)
    const one = client()
    let last = 0
    for (const claim of ['a', 'b', 'c']) {
      const { token } = await one.acquireOrThrow(claim, { tokenFloor: 2 ** 52 })
      expect(token).toBeGreaterThan(last)
      last = token
      await one.release(claim)
      await clock.advance(1)
    }
    for (const to of one.connections) expect(to.callsOf('acquire')).toHaveLength(3)
  })

  it('tokens follow the wall clock, so they rise after every node has lost its data', async () => {
    const { client, clock, servers } = createVirtualQuorum(3)
    const first = await client().acquireOrThrow('a')
    for (const server of servers) server.restartEmpty()
    await clock.advance(1)
    expect((await client().acquireOrThrow('b')).token).toBeGreaterThan(first.token)
    expect(first.token).toBeGreaterThanOrEqual(Date.UTC(2026, 0, 1) * 1000)
  })

  it('the token is written back again when a greater one arrives late', async () => {
    const { client, servers, clock } = createVirtualQuorum(5)
    const one = client()
    for (const [index, floor] of [
      [0, 2 ** 51],
      [1, 2 ** 52],
    ] as const) {
      await servers[index]?.connect().acquire(one.makeAcquireRequest('x', { tokenFloor: floor }))
      await servers[index]?.connect().withdraw('k', 'x')
    }
    one.connections[1]?.next('acquire', { delayBeforeMs: 10 })
    for (const index of [2, 3, 4]) one.connections[index]?.next('acquire', {}, { delayBeforeMs: 20 })
    one.hangConnections(4)
    const { token } = await one.acquireOrThrow('a')
    await clock.advance(NODE_TIMEOUT_MS)
    const at = await Promise.all(servers.map(readToken))
    expect(at.filter((other) => other === token).length).toBeGreaterThanOrEqual(3)
  })
})

describe('under the client', () => {
  const clientOn = (nodes: number) => {
    const made = createVirtualQuorum(nodes)
    let seed = 0
    const process = () => {
      const one = made.client()
      const random = seededRandom(++seed)
      const leases = createLeases({ store: one.store, clock: made.clock, random, ttlMs: TTL_MS, holder: 'test' })
      return { one, leases }
    }
    return { ...made, process }
  }

  it('a client holds, renews, hands over and releases while one node hangs', async () => {
    const { process, clock, holders } = clientOn(3)
    const { one, leases } = process()
    one.hangConnections(0)
    const first = await clock.advanceUntil(leases.acquire('k'))
    const second = leases.acquire('k', { waitMs: 60_000 })
    await clock.advance(5 * TTL_MS)
    expect(first.held).toBe(true)
    await clock.advanceUntil(first.release())
    const next = await clock.advanceUntil(second)
    expect(next.token).toBeGreaterThan(first.token)
    await clock.advanceUntil(next.release())
    await clock.advanceUntil(leases.close())
    one.healConnections(0)
    await clock.advance(TTL_MS)
    expect(await holders()).toEqual([undefined, undefined, undefined])
  })

  it('when a majority hangs, the lease is lost at its deadline and acquires get StoreError', async () => {
    const warnings = captureWarningsWithCode('HOLDFAST_LEASE_LOST')
    const { process, clock } = clientOn(3)
    const { one, leases } = process()
    const lease = await clock.advanceUntil(leases.acquire('k'))
    one.hangConnections(0, 1)
    await clock.advance(TTL_MS)
    expect(lease.held).toBe(false)
    expect(lease.signal.reason).toMatchObject({ reason: 'deadline' })
    const failed = await clock.advanceUntil(leases.acquire('other', { waitMs: 500 }).catch((error: unknown) => error))
    expect(failed).toBeInstanceOf(StoreError)
    expect(warnings).toEqual([expect.stringContaining('no majority for a renewal')])
  })

  it.each([1, 2, 3])(
    'a majority that refuses connections is a StoreError, never "held", after %i attempts (G13)',
    async (maxAttempts) => {
      const { process, clock } = clientOn(3)
      const { one, leases } = process()
      for (const index of [0, 1]) one.connections[index]?.always('any', { dropBefore: 'error' })
      const retry = fixed({ delayMs: 50, maxAttempts })
      expect(await clock.advanceUntil(leases.acquire('k', { retry }).catch((error: unknown) => error))).toBeInstanceOf(
        StoreError,
      )
    },
  )

  it('two competing clients keep getting the lease while one node stays down', async () => {
    const { process, clock } = clientOn(3)
    const [a, b] = [process(), process()]
    for (const { one } of [a, b]) one.hangConnections(2)
    const tokens: number[] = []
    const work = async ({ leases }: typeof a) => {
      for (let round = 0; round < 10; round++)
        await leases.hold('k', { waitMs: 60_000 }, async ({ token }) => void tokens.push(token))
    }
    await clock.advanceUntil(Promise.all([work(a), work(b)]), 120_000)
    expect(tokens).toHaveLength(20)
    expect(tokens).toEqual([...tokens].sort((x, y) => x - y))
    expect(new Set(tokens).size).toBe(20)
  })

  it('a handover whose reply was lost can be repeated safely', async () => {
    const { process, clock } = clientOn(3)
    const { one, leases } = process()
    const first = await clock.advanceUntil(leases.acquire('k'))
    const second = leases.acquire('k')
    await clock.settle()
    for (const to of one.connections) to.next('acquire', { dropAfter: true })
    await clock.advanceUntil(first.release())
    const next = await clock.advanceUntil(second)
    expect(next.token).toBeGreaterThan(first.token)
    await clock.advanceUntil(next.release())
  })
})
