// Failure scenarios for a quorum, in virtual time. Each is one that some naive quorum gets wrong.
import { expect } from 'vitest'
import {
  createVirtualQuorum,
  expectStoreError,
  isGranted,
  NODE_TIMEOUT_MS,
  type QuorumFactory,
  readToken,
  TTL_MS,
} from '../virtual-quorum.js'

export interface Scenario {
  readonly title: string
  run(createQuorum: QuorumFactory): Promise<void>
}

export const scenarios = {
  partition: {
    title: 'a client that has only ever reached three of five nodes cannot acquire with two of them',
    async run(createQuorum) {
      const { client, majorityHolders, clock } = createVirtualQuorum(5, createQuorum)
      const minoritySide = client()
      const majoritySide = client()
      minoritySide.hangConnections(3, 4)
      await minoritySide.acquire('warm-up', { key: 'other' })

      // The partition leaves the first client with nodes 0 and 1, and the second with nodes 2 to 4.
      minoritySide.hangConnections(2)
      majoritySide.hangConnections(0, 1)
      const minorityAnswer = await minoritySide.acquire('a')
      const majorityAnswer = await majoritySide.acquire('b')

      expectStoreError(minorityAnswer, 'unknown')
      expect(majorityAnswer).toMatchObject({ is: 'granted' })
      expect(await majorityHolders()).toEqual(['b'])
      await clock.advance(1)
    },
  },
  'one of two': {
    title: 'one of two nodes is not a majority',
    async run(createQuorum) {
      const { client } = createVirtualQuorum(2, createQuorum)
      const clientA = client()
      const clientB = client()
      clientA.hangConnections(1)
      clientB.hangConnections(0)

      expectStoreError(await clientA.acquire('a'), 'unknown')
      expectStoreError(await clientB.acquire('b'), 'unknown')
    },
  },
  'two of four': {
    title: 'two of four nodes are not a majority, but three are',
    async run(createQuorum) {
      const { client } = createVirtualQuorum(4, createQuorum)
      const clientA = client()
      const clientB = client()
      clientA.hangConnections(2, 3)
      clientB.hangConnections(0, 1)

      const answers = [await clientA.acquire('a'), await clientB.acquire('b')]
      expect(answers.filter(isGranted)).toEqual([])

      const clientC = client({ indexes: [0, 1, 2, 3] })
      // These withdrawals reach no majority either, but they free the nodes that have voted.
      await clientA.advanceUntilSettled(clientA.store.withdraw('k', 'a').catch(() => undefined))
      await clientB.advanceUntilSettled(clientB.store.withdraw('k', 'b').catch(() => undefined))
      clientC.hangConnections(0)
      expect(await clientC.acquire('c')).toMatchObject({ is: 'granted' })
    },
  },
  'slow majority': {
    title: 'an acquire whose majority responds after the TTL fails, and leaves no lease on any node',
    async run(createQuorum) {
      const { client, clock, holders } = createVirtualQuorum(3, createQuorum, { nodeTimeoutMs: 60_000 })
      const contender = client()
      for (const index of [1, 2]) contender.connections[index]?.next('acquire', { delayBeforeMs: 1.2 * TTL_MS })

      expectStoreError(await contender.acquire('a'), 'unknown') // not 'none', because the nodes did grant it

      await clock.advance(1)
      expect(await holders()).toEqual([undefined, undefined, undefined])
    },
  },
  withdrawal: {
    title: 'the votes of a claim without a majority are undone on every node, including late ones',
    async run(createQuorum) {
      const { client, clock, servers, holders } = createVirtualQuorum(5, createQuorum)
      const contender = client()
      const holder = client()
      holder.hangConnections(0, 1)
      await holder.acquireOrThrow('b') // on nodes 2, 3 and 4

      // The vote of node 0 arrives just after the refusal. Node 1 gets the acquire only after its timeout.
      contender.hangConnections(1)
      contender.connections[0]?.always('acquire', { delayAfterMs: 1 })
      expect(await contender.acquire('a')).toMatchObject({ is: 'held', holder: 'holder of b' })
      await clock.advance(10 * NODE_TIMEOUT_MS)
      contender.healConnections(1)
      await clock.advance(TTL_MS - 11 * NODE_TIMEOUT_MS) // until just before the first vote would expire by itself

      expect(await servers[0]?.holder()).toBeUndefined()
      expect(await servers[1]?.holder()).toBeUndefined()
      expect((await holders()).filter((claim) => claim === 'a')).toEqual([])
    },
  },
  'split vote': {
    title: 'when three clients split the vote of three nodes, one is granted without a second attempt',
    async run(createQuorum) {
      const { client, clock } = createVirtualQuorum(3, createQuorum)
      // Each client reaches a different node 5 ms before the other nodes, and so gets exactly one vote.
      const rivals = [0, 1, 2].map((nearNode) => {
        const rival = client()
        for (const [index, connection] of rival.connections.entries())
          if (index !== nearNode) connection.next('acquire', { delayBeforeMs: 5, delayAfterMs: 5 })
        return rival
      })

      const acquires = rivals.map((rival, i) => rival.store.acquire(rival.makeAcquireRequest(`c${i}`)))
      const answers = await clock.advanceUntil(
        Promise.all(acquires.map((acquiring) => acquiring.catch((error) => error))),
        1_000,
      )

      expect(answers.filter(isGranted)).toHaveLength(1)
    },
  },
  'even split': {
    title: 'when two clients get two of four nodes each, both are answered and one is granted',
    async run(createQuorum) {
      const { client, clock } = createVirtualQuorum(4, createQuorum)
      // One client reaches nodes 0 and 1 first, and the other nodes 2 and 3. Their other requests arrive 5 ms later.
      const rivals = [0, 2].map((firstNearNode) => {
        const rival = client()
        for (const [index, connection] of rival.connections.entries())
          if (index !== firstNearNode && index !== firstNearNode + 1)
            connection.next('acquire', { delayBeforeMs: 5, delayAfterMs: 5 })
        return rival
      })

      const acquires = rivals.map((rival, i) => rival.store.acquire(rival.makeAcquireRequest(`c${i}`)))
      const answers = await clock.advanceUntil(
        Promise.all(acquires.map((acquiring) => acquiring.catch((error) => error))),
        1_000,
      )

      expect(answers.filter(isGranted)).toHaveLength(1)
    },
  },
  'write-back': {
    title: 'when nodes grant different tokens, the greatest is written back, so the next holder gets a greater one',
    async run(createQuorum) {
      const { client, servers } = createVirtualQuorum(3, createQuorum)
      const firstHolder = client()
      // Only node 0 has seen this token, which is far above any that a client proposes from its clock.
      const highToken = 2 ** 52
      await servers[0]?.connect().acquire(firstHolder.makeAcquireRequest('x', { tokenFloor: highToken }))
      await servers[0]?.connect().withdraw('k', 'x')

      firstHolder.hangConnections(2)
      const firstGrant = await firstHolder.acquireOrThrow('a')
      expect(firstGrant.token).toBeGreaterThan(highToken)
      expect(await readToken(servers[0])).toBe(firstGrant.token)
      expect(await readToken(servers[1])).toBe(firstGrant.token)
      await firstHolder.release('a')
      firstHolder.healConnections(2)

      // The next majority does not include node 0.
      const nextHolder = client()
      nextHolder.hangConnections(0)
      expect((await nextHolder.acquireOrThrow('b')).token).toBeGreaterThan(firstGrant.token)
    },
  },
  'hung node': {
    title: 'one hung node of three delays no grant, refusal, renewal or release',
    async run(createQuorum) {
      const { client } = createVirtualQuorum(3, createQuorum)
      const caller = client()
      caller.hangConnections(1)

      const grant = caller.store.acquire(caller.makeAcquireRequest('a'))
      expect(await caller.advanceUntilSettled(grant)).toMatchObject({ answer: { is: 'granted' }, tookMs: 0 })

      const refusal = caller.store.acquire(caller.makeAcquireRequest('b'))
      expect(await caller.advanceUntilSettled(refusal)).toMatchObject({ answer: { is: 'held' }, tookMs: 0 })

      const renewal = caller.store.renew([{ key: 'k', claim: 'a', ttlMs: TTL_MS }])
      expect(await caller.advanceUntilSettled(renewal)).toMatchObject({ answer: [{ is: 'renewed' }], tookMs: 0 })

      const release = caller.store.release({ key: 'k', claim: 'a', token: 1, holder: 'a' })
      expect(await caller.advanceUntilSettled(release)).toMatchObject({ answer: { is: 'released' }, tookMs: 0 })
    },
  },
  'revival by healing': {
    title: 'a lease that a majority has lost is not restored, and the next one has a greater token',
    async run(createQuorum) {
      const { client, servers, clock, holders } = createVirtualQuorum(3, createQuorum)
      const holder = client()
      const firstGrant = await holder.acquireOrThrow('a')

      servers[0]?.restartEmpty()
      servers[1]?.restartEmpty()
      expect(await holder.renew('a')).toBe('lost: expired')
      await clock.advance(10 * NODE_TIMEOUT_MS)

      expect(await holders()).toEqual([undefined, undefined, undefined])
      expect((await client().acquireOrThrow('b')).token).toBeGreaterThan(firstGrant.token)
    },
  },
} satisfies Record<string, Scenario>
