// @module-tag unit
// Which stores a quorum accepts as nodes, how it checks their server ids, and how it combines their capabilities,
// records and errors.
import { mkdtempSync, rmSync, symlinkSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import Database from 'libsql'
import { describe, expect, it, vi } from 'vitest'
import { InvalidArgumentError, type LeaseStore, StoreError } from '../../../../src/index.js'
import { memoryCapabilities, memoryStore } from '../../../../src/stores/memory/index.js'
import { quorumStore } from '../../../../src/stores/quorum/index.js'
import { sqliteStore } from '../../../../src/stores/sqlite/index.js'
import { faultyStore, VirtualClock } from '../../../../src/testing/index.js'
import { Gate } from '../../../cache/gate.js'
import { createVirtualQuorum, formatAnswer, isGranted } from '../virtual-quorum.js'

const createMemoryStores = (count: number) => Array.from({ length: count }, () => memoryStore())

describe('the arguments of quorumStore', () => {
  const node = memoryStore()

  it.each<[string, string, () => unknown]>([
    ['a store instead of a list', 'stores', () => quorumStore(node as never)],
    ['an empty list', 'stores', () => quorumStore([])],
    ['an object that is not a store', 'stores[1]', () => quorumStore([node, {} as never])],
    ['null as a store', 'stores[0]', () => quorumStore([null as never])],
    ['the same store twice', 'stores[2]', () => quorumStore([node, memoryStore(), node])],
    [
      'a store without tokenFloor',
      'stores[1]',
      () => quorumStore([node, { ...memoryStore(), capabilities: { ...memoryCapabilities, tokenFloor: false } }]),
    ],
    [
      'a store that only observes expiry',
      'stores[0]',
      () => quorumStore([{ ...memoryStore(), capabilities: { ...memoryCapabilities, clock: 'observed' } }]),
    ],
    ['a timeout of 0', 'nodeTimeoutMs', () => quorumStore([node], { nodeTimeoutMs: 0 })],
    ['a timeout of NaN', 'nodeTimeoutMs', () => quorumStore([node], { nodeTimeoutMs: Number.NaN })],
    [
      'waitAfterLossMs on a store without an uptime',
      'stores[0]',
      () => quorumStore([node], { waitAfterLossMs: 1_000 }),
    ],
    ['a negative wait', 'waitAfterLossMs', () => quorumStore([node], { waitAfterLossMs: -1 })],
    ['a number instead of a boolean', 'closeStores', () => quorumStore([node], { closeStores: 1 as never })],
  ])('quorumStore rejects %s, and names %s in the error', (_, option, createQuorum) => {
    expect(createQuorum).toThrow(InvalidArgumentError)
    expect(createQuorum).toThrow(option)
  })

  it('two nodes on one server are rejected at the first use, and never form a majority', async () => {
    const { client, servers, holders, clock } = createVirtualQuorum(2)
    // Nodes 0 and 2 are the same server. With node 1 hung, a grant would need both of their votes.
    const caller = client({ indexes: [0, 1, 0] })
    caller.hangConnections(1)

    const firstAnswer = await caller.acquire('a')
    expect(firstAnswer, formatAnswer(firstAnswer)).toMatchObject({ code: 'INVALID_ARGUMENT', option: 'stores[2]' })

    expect(await caller.acquire('b')).toMatchObject({ code: 'INVALID_ARGUMENT' })
    const renewal = await caller.advanceUntilSettled(caller.store.renew([{ key: 'k', claim: 'a', ttlMs: 1 }]))
    expect(renewal.answer).toMatchObject({ code: 'INVALID_ARGUMENT' })

    await clock.advance(1_000)
    expect(await holders()).toEqual([undefined, undefined])
    expect(servers).toHaveLength(2)
  })

  it('a node that cannot report its server id is accepted, but gets no acquire until it does', async () => {
    const { client } = createVirtualQuorum(3)
    const caller = client()
    let isDown = true
    const connection = caller.connections[2] as LeaseStore
    Object.assign(connection, { serverId: async () => (isDown ? Promise.reject(new Error('down')) : 'server 2') })

    expect(isGranted(await caller.acquire('a'))).toBe(true)
    expect(caller.connections[2]?.callsOf('acquire')).toHaveLength(0)

    isDown = false
    expect(await caller.release('a')).toBe('released')
    expect(isGranted(await caller.acquire('b'))).toBe(true)
    expect(caller.connections[2]?.callsOf('acquire')).toHaveLength(1)
  })
})

describe('the server id', () => {
  /** A quorum of three memory nodes. A test can change their `serverIds`, or make a node's id check hang. */
  const setUp = () => {
    const clock = new VirtualClock()
    const serverIds = ['a', 'b', 'c']
    const idCheckCounts = [0, 0, 0]
    const hungIdChecks = new Set<number>()
    const nodes = serverIds.map((_, index) =>
      Object.assign(faultyStore(memoryStore({ clock }), { clock }), {
        serverId: () => {
          idCheckCounts[index] = (idCheckCounts[index] ?? 0) + 1
          return hungIdChecks.has(index) ? new Promise<string>(() => {}) : Promise.resolve(serverIds[index] ?? '')
        },
      }),
    )

    const store = quorumStore(nodes, { clock, nodeTimeoutMs: 100 })
    const acquire = (key: string) =>
      clock.advanceUntil(
        store.acquire({ key, claim: `claim of ${key}`, holder: 'h', ttlMs: 10_000 }).catch((error: unknown) => error),
      )
    return { clock, serverIds, idCheckCounts, hungIdChecks, nodes, store, acquire }
  }

  it('the server id is read only once for concurrent and subsequent requests', async () => {
    const { acquire, idCheckCounts } = setUp()

    await Promise.all(['k1', 'k2', 'k3'].map(acquire))
    await acquire('k4')

    expect(idCheckCounts).toEqual([1, 1, 1])
  })

  it('the server id is read again after a failure, and a node that has become a duplicate loses its vote', async () => {
    const { acquire, serverIds, nodes } = setUp()
    await acquire('k1')

    // Node 2 now leads to the server of node 0. A failed request makes the quorum check its id again.
    serverIds[2] = 'a'
    for (const node of nodes.slice(1)) node.next('acquire', { dropBefore: 'error' })
    expect(await acquire('k2')).toMatchObject({ code: 'STORE_ERROR' })

    // Without node 1, a grant would need the duplicate's vote.
    nodes[1]?.hang('acquire')
    const error = await acquire('k3')
    expect(error).toMatchObject({ code: 'STORE_ERROR' })
    expect(String(error)).toContain('node 2 now points to the same server as node 0')

    nodes[1]?.heal()
    expect(await acquire('k4')).toMatchObject({ is: 'granted' })
    expect(nodes[2]?.callsOf('acquire')).toHaveLength(2) // only k1 and k2
  })

  it('a hung node is only asked for its server id, once per node timeout, until it recovers', async () => {
    const { acquire, idCheckCounts, hungIdChecks, nodes, clock } = setUp()
    await acquire('warm-up')
    nodes[2]?.hang()
    hungIdChecks.add(2)
    await acquire('k0') // is still sent to node 2, and times out there
    await clock.advance(200)
    const callsBefore = nodes[2]?.calls.length

    for (let i = 1; i <= 50; i++) expect(await acquire(`k${i}`)).toMatchObject({ is: 'granted' })
    expect(idCheckCounts[2]).toBe(2) // one for the warm-up, and one that all fifty requests share

    // The check is repeated after its timeout, because its response may have been lost.
    await clock.advance(150)
    await acquire('k51')
    expect(idCheckCounts[2]).toBe(3)
    expect(nodes[2]?.calls).toHaveLength(callsBefore ?? 0)

    hungIdChecks.delete(2)
    await clock.advance(150)
    nodes[2]?.heal()
    await acquire('k52')
    expect(nodes[2]?.callsOf('acquire').map(({ request }) => request.key)).toContain('k52')
  })

  it('a slow node is not asked for its server id again with each request', async () => {
    const { acquire, nodes, clock, idCheckCounts, store } = setUp()
    // The id check and the acquire each fit into the node timeout of 100 ms, but together they exceed it.
    for (const node of nodes) {
      const readServerId = node.serverId
      node.serverId = () =>
        new Promise((resolve) => {
          clock.setTimer(60, () => resolve(readServerId()))
        })
      node.always('acquire', { delayAfterMs: 60 })
    }

    expect(await acquire('k1')).toMatchObject({ code: 'STORE_ERROR', outcome: 'unknown' })
    await store.withdraw('k1', 'claim of k1')

    expect(await acquire('k2')).toMatchObject({ is: 'granted' })
    expect(idCheckCounts).toEqual([1, 1, 1])
  })

  it('each memory store has its own server id, which faultyStore passes on like the uptime', async () => {
    const store = memoryStore()
    const otherStore = memoryStore()
    const wrappedStore = faultyStore(store)

    expect(await wrappedStore.serverId?.()).toBe(await store.serverId())
    expect(await otherStore.serverId()).not.toBe(await store.serverId())

    const quorumWithDuplicate = quorumStore([store, wrappedStore])
    const acquiring = quorumWithDuplicate.acquire({ key: 'k', claim: 'a', holder: 'a', ttlMs: 1_000 })
    await expect(acquiring).rejects.toMatchObject({ option: 'stores[1]' })

    expect(faultyStore({ ...store, serverId: undefined } as never).serverId).toBeUndefined()
    expect(await faultyStore({ ...store, keptForMs: async () => 7 }).keptForMs?.()).toBe(7)
  })

  it('each SQLite file has its own server id, which is the same through a symlink', async () => {
    const folder = mkdtempSync(join(tmpdir(), 'holdfast-quorum-'))
    const fileStore = sqliteStore({ path: join(folder, 'a.db'), Database })
    symlinkSync(join(folder, 'a.db'), join(folder, 'same.db'))
    const symlinkStore = sqliteStore({ path: join(folder, 'same.db'), Database })
    const otherFileStore = sqliteStore({ path: join(folder, 'b.db'), Database })

    expect(await symlinkStore.serverId()).toBe(await fileStore.serverId())
    expect(await otherFileStore.serverId()).not.toBe(await fileStore.serverId())

    for (const store of [fileStore, symlinkStore, otherFileStore]) await store.close()
    rmSync(folder, { recursive: true })
  })
})

describe('adding a node', () => {
  it('two clients whose lists of nodes differ by one still exclude each other', async () => {
    const { client } = createVirtualQuorum(4)
    const threeNodeClient = client({ indexes: [0, 1, 2] })
    const fourNodeClient = client()
    expect(isGranted(await threeNodeClient.acquire('a'))).toBe(true)

    fourNodeClient.hangConnections(0)

    expect(isGranted(await fourNodeClient.acquire('b'))).toBe(false)
    expect(isGranted(await fourNodeClient.acquire('c'))).toBe(false)
  })
})

describe('capabilities', () => {
  it('a quorum rejects a limit without asking its nodes, although each of them supports limits', async () => {
    const caller = createVirtualQuorum(3).client()
    expect(caller.connections.map(({ capabilities }) => capabilities.limit)).toEqual([true, true, true])
    expect(caller.store.capabilities.limit).toBe(false)

    expect(await caller.acquire('a', { limit: 2 })).toMatchObject({ code: 'INVALID_ARGUMENT', option: 'limit' })
    expect(caller.connections.flatMap((connection) => connection.callsOf('acquire'))).toEqual([])
  })

  it('a quorum has the capabilities common to its nodes, and survives a failover with three nodes, but not two', () => {
    const { capabilities } = quorumStore(createMemoryStores(3))

    expect(capabilities).toMatchObject({
      tokens: 'microseconds',
      fair: false,
      tokenFloor: true,
      wakeUp: 'push',
      clock: 'injected',
    })
    expect(capabilities.holdSurvives).toEqual(['client restart', 'fail-over'])
    expect(capabilities.tokensSurvive).toEqual(['pruning', 'store restart', 'fail-over'])
    expect(quorumStore(createMemoryStores(2)).capabilities.holdSurvives).toEqual(['client restart'])
  })

  it('a quorum has the limits of its weakest node, and can watch if a majority can', () => {
    const { watch: _, ...storeWithoutWatch } = memoryStore()
    const weakNode = {
      ...storeWithoutWatch,
      capabilities: {
        ...memoryCapabilities,
        ttlMsMin: 50,
        ttlMsGrain: 1_000,
        keyBytesMax: 100,
        wakeUp: 'poll' as const,
        clock: 'server' as const,
        tokensSurvive: ['pruning', 'data loss'] as const,
      },
    }

    const quorum = quorumStore([memoryStore(), weakNode, memoryStore()])

    expect(quorum.capabilities).toMatchObject({ ttlMsMin: 50, ttlMsGrain: 1_000, keyBytesMax: 100, wakeUp: 'push' })
    expect(quorum.capabilities.tokensSurvive).toEqual(['pruning', 'fail-over'])
    expect(quorum.watch).toBeDefined()
    expect(quorumStore([memoryStore(), weakNode]).watch).toBeUndefined()
  })
})

describe('records', () => {
  it('inspect and list show a key as held only if a majority may have it, and list shows it once', async () => {
    const { client, servers } = createVirtualQuorum(3)
    const caller = client()
    await servers[0]?.connect().acquire(caller.makeAcquireRequest('x', { key: 'minority' }))
    await caller.acquireOrThrow('a', { key: 'held' })

    const inspect = async (key: string) => (await caller.advanceUntilSettled(caller.store.inspect(key))).answer
    expect(await inspect('minority')).toMatchObject({ state: 'free', remainingMs: 0 })
    expect(await inspect('held')).toMatchObject({ state: 'held', claim: 'a' })
    expect(await inspect('never')).toBeNull()

    const listKeys = async ({ free = false } = {}) => {
      const keys: string[] = []
      for await (const { key } of caller.store.list({ free })) keys.push(key)
      return keys
    }
    expect((await caller.advanceUntilSettled(listKeys())).answer).toEqual(['held'])
    expect((await caller.advanceUntilSettled(listKeys({ free: true }))).answer).toEqual(['held', 'minority'])

    // The hung node might have the key 'minority' too, which would make a majority.
    caller.hangConnections(2)
    expect((await caller.advanceUntilSettled(listKeys())).answer).toEqual(['held', 'minority'])

    caller.hangConnections(1)
    expect((await caller.advanceUntilSettled(listKeys())).answer).toMatchObject({ code: 'STORE_ERROR' })
  })

  it('inspect shows a lease as held while a majority has it, with the remainingMs of the first majority', async () => {
    const clock = new VirtualClock()
    const nodes = Array.from({ length: 3 }, () => memoryStore({ clock }))
    // The lease expires after 1, 2 and 3 s on the three nodes.
    for (const [i, node] of nodes.entries())
      await node.acquire({ key: 'k', claim: 'a', holder: 'a', ttlMs: 1_000 * (i + 1) })
    const store = quorumStore(nodes, { clock })

    // Nodes 0 and 1 respond first, and `inspect` does not wait for node 2.
    expect(await store.inspect('k')).toMatchObject({ state: 'held', remainingMs: 1_000 })

    await clock.advance(1_500)
    expect(await store.inspect('k')).toMatchObject({ state: 'held' })

    await clock.advance(1_000)
    expect(await store.inspect('k')).toMatchObject({ state: 'free' })
  })

  it('list reads every node, so its remainingMs is the time for which a majority keeps the lease', async () => {
    const clock = new VirtualClock()
    const nodes = Array.from({ length: 3 }, () => memoryStore({ clock }))
    // The lease expires after 1, 2 and 3 s on the three nodes.
    for (const [i, node] of nodes.entries())
      await node.acquire({ key: 'k', claim: 'a', holder: 'a', ttlMs: 1_000 * (i + 1) })

    const remainingTimesMs: number[] = []
    for await (const { remainingMs } of quorumStore(nodes, { clock }).list()) remainingTimesMs.push(remainingMs)

    expect(remainingTimesMs).toEqual([2_000])
  })
})

it('a node whose acquire throws synchronously does not prevent a grant by the other nodes', async () => {
  const clock = new VirtualClock()
  const acquire = () => {
    throw new Error('broken')
  }
  const nodes = [{ ...memoryStore({ clock }), acquire }, memoryStore({ clock }), memoryStore({ clock })]
  const store = quorumStore(nodes, { clock })
  await clock.advanceUntil(store.inspect('k')) // finishes the id checks, so that the acquire is sent synchronously

  const acquiring = store.acquire({ key: 'k', claim: 'a', holder: 'a', ttlMs: 60_000 })

  expect(await clock.advanceUntil(acquiring)).toMatchObject({ is: 'granted' })
})

it('an attempt that fails late does not withdraw the lease that a retry of its claim has won', async () => {
  const clock = new VirtualClock()
  const gate = new Gate()
  const nodes = [0, 1, 2].map(() => memoryStore({ clock }))
  const failAtGate = () => gate.wait().then(() => Promise.reject(new StoreError('refused', { outcome: 'none' })))
  const failingOnce = nodes.map((node) => ({
    ...node,
    acquire: vi.fn(node.acquire).mockImplementationOnce(failAtGate),
  }))
  const store = quorumStore(failingOnce, { clock })
  const request = { key: 'k', claim: 'a', holder: 'a', ttlMs: 60_000 }

  // The gate holds back the first attempt's errors until the retry has been granted.
  const firstAttempt = store.acquire(request).catch((error) => error)
  await clock.settle()
  expect(await store.acquire(request)).toMatchObject({ is: 'granted' })
  gate.open()
  await clock.advanceUntil(firstAttempt)
  await clock.advance(1_000)

  for (const node of nodes) expect(await node.inspect('k')).toMatchObject({ state: 'held', claim: 'a' })
})

describe('close', () => {
  it('close rejects with the error of a node, and still closes the other nodes', async () => {
    const healthyNodes = createMemoryStores(2)
    const brokenNode = { ...memoryStore(), close: () => Promise.reject(new Error('broken')) }

    await expect(quorumStore([brokenNode, ...healthyNodes]).close()).rejects.toThrow('broken')

    await expect(healthyNodes[1]?.inspect('k')).rejects.toMatchObject({ code: 'STORE_ERROR' })
  })

  it('a watch ends when all nodes are closed', async () => {
    const nodes = createMemoryStores(3)
    const wakeUps = quorumStore(nodes).watch?.('k', { claim: 'a', signal: new AbortController().signal }) ?? []

    // The first wake-up confirms that the watch has started.
    let wakeUpCount = 0
    for await (const _ of wakeUps) if (++wakeUpCount === 1) await Promise.all(nodes.map((node) => node.close()))

    expect(wakeUpCount).toBe(1)
  })

  it('close closes the nodes unless closeStores is false', async () => {
    const nodes = createMemoryStores(3)

    await quorumStore(nodes, { closeStores: false }).close()
    expect(await nodes[0]?.inspect('k')).toBeNull()

    await quorumStore(nodes).close()
    await expect(nodes[2]?.inspect('k')).rejects.toMatchObject({ code: 'STORE_ERROR' })
  })
})
