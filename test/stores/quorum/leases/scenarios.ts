// Failure scenarios for a quorum, each of which some naive quorum gets wrong.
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
  run(make: QuorumFactory): Promise<void>
}

export const scenarios = {
  partition: {
    title: 'five nodes, client 1 starts without two of them, then the net splits: one holder at most',
    async run(make) {
      const { client, majorityHolds, clock } = createVirtualQuorum(5, make)
      const one = client()
      const two = client()
      one.hangConnections(3, 4)
      await one.acquire('warm-up', { key: 'other' })
      one.hangConnections(2)
      two.hangConnections(0, 1)
      const first = await one.acquire('a')
      const second = await two.acquire('b')
      expectStoreError(first, 'unknown')
      expect(second).toMatchObject({ is: 'granted' })
      expect(await majorityHolds()).toEqual(['b'])
      await clock.advance(1)
    },
  },
  'one of two': {
    title: 'one of two nodes is no majority',
    async run(make) {
      const { client } = createVirtualQuorum(2, make)
      const one = client()
      const two = client()
      one.hangConnections(1)
      two.hangConnections(0)
      expectStoreError(await one.acquire('a'), 'unknown')
      expectStoreError(await two.acquire('b'), 'unknown')
    },
  },
  'two of four': {
    title: 'two of four nodes are no majority, three are',
    async run(make) {
      const { client } = createVirtualQuorum(4, make)
      const one = client()
      const two = client()
      one.hangConnections(2, 3)
      two.hangConnections(0, 1)
      const answers = [await one.acquire('a'), await two.acquire('b')]
      expect(answers.filter(isGranted)).toEqual([])
      const three = client({ indexes: [0, 1, 2, 3] })
      await one.advanceUntilSettled(one.store.withdraw('k', 'a').catch(() => undefined))
      await two.advanceUntilSettled(two.store.withdraw('k', 'b').catch(() => undefined))
      three.hangConnections(0)
      expect(await three.acquire('c')).toMatchObject({ is: 'granted' })
    },
  },
  'slow majority': {
    title: 'a majority that answers after 120 % of the ttl: a failure, never a lease, and nothing is left of it',
    async run(make) {
      const { client, clock, holders } = createVirtualQuorum(3, make, { nodeTimeoutMs: 60_000 })
      const one = client()
      for (const index of [1, 2]) one.connections[index]?.next('acquire', { delayBeforeMs: 1.2 * TTL_MS })
      expectStoreError(await one.acquire('a'), 'unknown') // it was granted
      await clock.advance(1)
      expect(await holders()).toEqual([undefined, undefined, undefined])
    },
  },
  withdrawal: {
    title: 'the votes of a claim without a majority are undone on every node, including late ones',
    async run(make) {
      const { client, clock, servers, holders } = createVirtualQuorum(5, make)
      const one = client()
      const two = client()
      two.hangConnections(0, 1)
      await two.acquireOrThrow('b') // on 2, 3 and 4
      one.hangConnections(1)
      one.connections[0]?.always('acquire', { delayAfterMs: 1 })
      const refused = await one.acquire('a')
      expect(refused).toMatchObject({ is: 'held', holder: 'holder of b' })
      await clock.advance(10 * NODE_TIMEOUT_MS)
      one.healConnections(1)
      await clock.advance(10_000 - 11 * NODE_TIMEOUT_MS)
      expect(await servers[0]?.holder()).toBeUndefined()
      expect(await servers[1]?.holder()).toBeUndefined()
      expect((await holders()).filter((claim) => claim === 'a')).toEqual([])
    },
  },
  'split vote': {
    title: 'three clients split the vote of three nodes, and one is granted at once',
    async run(make) {
      const { client, clock } = createVirtualQuorum(3, make)
      const rivals = [0, 1, 2].map((index) => {
        const one = client()
        // Each client is near a different node.
        for (const [node, to] of one.connections.entries())
          if (node !== index) to.next('acquire', { delayBeforeMs: 5, delayAfterMs: 5 })
        return one
      })
      const asked = rivals.map((one, i) => one.store.acquire(one.makeAcquireRequest(`c${i}`)))
      const answers = await clock.advanceUntil(
        Promise.all(asked.map((answer) => answer.catch((error) => error))),
        1_000,
      )
      expect(answers.filter(isGranted)).toHaveLength(1)
    },
  },
  'even split': {
    title: 'two clients get two of four nodes each: both are answered, and one is granted',
    async run(make) {
      const { client, clock } = createVirtualQuorum(4, make)
      const rivals = [0, 2].map((index) => {
        const one = client()
        for (const [node, to] of one.connections.entries())
          if (node !== index && node !== index + 1) to.next('acquire', { delayBeforeMs: 5, delayAfterMs: 5 })
        return one
      })
      const asked = rivals.map((one, i) => one.store.acquire(one.makeAcquireRequest(`c${i}`)))
      const answers = await clock.advanceUntil(
        Promise.all(asked.map((answer) => answer.catch((error) => error))),
        1_000,
      )
      expect(answers.filter(isGranted)).toHaveLength(1)
    },
  },
  'write-back': {
    title: 'nodes that disagree about the token: the greatest is written back, and the next is greater still',
    async run(make) {
      const { client, servers } = createVirtualQuorum(3, make)
      const one = client()
      const far = 2 ** 52
      await servers[0]?.connect().acquire(one.makeAcquireRequest('x', { tokenFloor: far }))
      await servers[0]?.connect().withdraw('k', 'x')
      // Node 0 has seen a greater token than the others: a is granted by 0 and 1.
      one.hangConnections(2)
      const first = await one.acquireOrThrow('a')
      expect(first.token).toBeGreaterThan(far)
      expect(await readToken(servers[0])).toBe(first.token)
      expect(await readToken(servers[1])).toBe(first.token)
      await one.release('a')
      one.healConnections(2)
      const two = client()
      two.hangConnections(0)
      expect((await two.acquireOrThrow('b')).token).toBeGreaterThan(first.token)
    },
  },
  'hung node': {
    title: 'one hung node of three delays neither yes nor no, neither renewal nor release',
    async run(make) {
      const { client } = createVirtualQuorum(3, make)
      const one = client()
      one.hangConnections(1)
      expect(await one.advanceUntilSettled(one.store.acquire(one.makeAcquireRequest('a')))).toMatchObject({
        answer: { is: 'granted' },
        tookMs: 0,
      })
      expect(await one.advanceUntilSettled(one.store.acquire(one.makeAcquireRequest('b')))).toMatchObject({
        answer: { is: 'held' },
        tookMs: 0,
      })
      const renewal = one.store.renew([{ key: 'k', claim: 'a', ttlMs: TTL_MS }])
      expect(await one.advanceUntilSettled(renewal)).toMatchObject({ answer: [{ is: 'renewed' }], tookMs: 0 })
      const release = one.store.release({ key: 'k', claim: 'a', token: 1, holder: 'a' })
      expect(await one.advanceUntilSettled(release)).toMatchObject({ answer: { is: 'released' }, tookMs: 0 })
    },
  },
  'revival by healing': {
    title: 'a lease that a majority has lost is not restored, and the next one has a greater token',
    async run(make) {
      const { client, servers, clock, holders } = createVirtualQuorum(3, make)
      const one = client()
      const first = await one.acquireOrThrow('a')
      servers[0]?.restartEmpty()
      servers[1]?.restartEmpty()
      expect(await one.renew('a')).toBe('lost: expired')
      await clock.advance(10 * NODE_TIMEOUT_MS)
      expect(await holders()).toEqual([undefined, undefined, undefined])
      expect((await client().acquireOrThrow('b')).token).toBeGreaterThan(first.token)
    },
  },
} satisfies Record<string, Scenario>
