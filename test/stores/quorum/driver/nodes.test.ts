// Which stores are accepted as nodes, and the capabilities and records of their quorum.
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

const stores = (n: number) => Array.from({ length: n }, () => memoryStore())

describe('quorumStore refuses', () => {
  const one = memoryStore()
  it.each<[string, string, () => unknown]>([
    ['no list', 'stores', () => quorumStore(one as never)],
    ['an empty list', 'stores', () => quorumStore([])],
    ['what is no store', 'stores[1]', () => quorumStore([one, {} as never])],
    ['null', 'stores[0]', () => quorumStore([null as never])],
    ['the same store twice', 'stores[2]', () => quorumStore([one, memoryStore(), one])],
    [
      'a store without tokenFloor',
      'stores[1]',
      () => quorumStore([one, { ...memoryStore(), capabilities: { ...memoryCapabilities, tokenFloor: false } }]),
    ],
    [
      'a store that only observes expiry',
      'stores[0]',
      () => quorumStore([{ ...memoryStore(), capabilities: { ...memoryCapabilities, clock: 'observed' } }]),
    ],
    ['a timeout of 0', 'nodeTimeoutMs', () => quorumStore([one], { nodeTimeoutMs: 0 })],
    ['a timeout of NaN', 'nodeTimeoutMs', () => quorumStore([one], { nodeTimeoutMs: Number.NaN })],
    ['a wait for stores that cannot tell', 'stores[0]', () => quorumStore([one], { waitAfterLossMs: 1_000 })],
    ['a wait that is none', 'waitAfterLossMs', () => quorumStore([one], { waitAfterLossMs: -1 })],
    ['closeStores that is no boolean', 'closeStores', () => quorumStore([one], { closeStores: 1 as never })],
  ])('%s', (_, option, make) => {
    expect(make).toThrow(InvalidArgumentError)
    expect(make).toThrow(option)
  })

  it('two nodes on one server are refused at the first use, and never both counted', async () => {
    const { client, servers, holders, clock } = createVirtualQuorum(2)
    const one = client({ indexes: [0, 1, 0] })
    one.hangConnections(1)
    const first = await one.acquire('a')
    expect(first, formatAnswer(first)).toMatchObject({ code: 'INVALID_ARGUMENT', option: 'stores[2]' })
    expect(await one.acquire('b')).toMatchObject({ code: 'INVALID_ARGUMENT' })
    expect((await one.advanceUntilSettled(one.store.renew([{ key: 'k', claim: 'a', ttlMs: 1 }]))).answer).toMatchObject(
      {
        code: 'INVALID_ARGUMENT',
      },
    )
    await clock.advance(1_000)
    expect(await holders()).toEqual([undefined, undefined])
    expect(servers).toHaveLength(2)
  })

  it('a node that cannot report its server id is accepted, but does not count until it does', async () => {
    const { client } = createVirtualQuorum(3)
    const one = client()
    let down = true
    const to = one.connections[2] as LeaseStore
    Object.assign(to, { serverId: async () => (down ? Promise.reject(new Error('down')) : 'server 2') })
    expect(isGranted(await one.acquire('a'))).toBe(true)
    expect(one.connections[2]?.callsOf('acquire')).toHaveLength(0)
    down = false
    expect(await one.release('a')).toBe('released')
    expect(isGranted(await one.acquire('b'))).toBe(true)
    expect(one.connections[2]?.callsOf('acquire')).toHaveLength(1)
  })
})

describe('the server id', () => {
  /** Three memory nodes, whose server id can be changed or left unanswered. */
  const named = () => {
    const clock = new VirtualClock()
    const ids = ['a', 'b', 'c']
    const asked = [0, 0, 0]
    const hung = new Set<number>()
    const nodes = ids.map((_, index) => {
      const to = faultyStore(memoryStore({ clock }), { clock })
      return Object.assign(to, {
        serverId: () => {
          asked[index] = (asked[index] ?? 0) + 1
          return hung.has(index) ? new Promise<string>(() => {}) : Promise.resolve(ids[index] ?? '')
        },
      })
    })
    const store = quorumStore(nodes, { clock, nodeTimeoutMs: 100 })
    const acquire = (key: string) =>
      clock.advanceUntil(
        store.acquire({ key, claim: `claim of ${key}`, holder: 'h', ttlMs: 10_000 }).catch((error: unknown) => error),
      )
    return { clock, ids, asked, hung, nodes, store, acquire }
  }

  it('the server id is read once for concurrent requests', async () => {
    const { acquire, asked } = named()
    await Promise.all(['k1', 'k2', 'k3'].map(acquire))
    await acquire('k4')
    expect(asked).toEqual([1, 1, 1])
  })

  it('the server id is read again after a failure, and a duplicate then does not count', async () => {
    const { acquire, ids, nodes } = named()
    await acquire('k1')
    ids[2] = 'a'
    for (const node of nodes.slice(1)) node.next('acquire', { dropBefore: 'error' })
    expect(await acquire('k2')).toMatchObject({ code: 'STORE_ERROR' })
    nodes[1]?.hang('acquire')
    const refused = await acquire('k3')
    expect(refused).toMatchObject({ code: 'STORE_ERROR' })
    expect(String(refused)).toContain('node 2 now points to the same server as node 0')
    nodes[1]?.heal()
    expect(await acquire('k4')).toMatchObject({ is: 'granted' })
    expect(nodes[2]?.callsOf('acquire')).toHaveLength(2)
  })

  it('a hung node is only asked for its server id, one request at a time', async () => {
    const { acquire, asked, hung, nodes, clock } = named()
    await acquire('warm-up')
    nodes[2]?.hang()
    hung.add(2)
    await acquire('k0') // is sent, and found to hang
    await clock.advance(200)
    const before = nodes[2]?.calls.length
    for (let i = 1; i <= 50; i++) expect(await acquire(`k${i}`)).toMatchObject({ is: 'granted' })
    expect(asked[2]).toBe(2)
    await clock.advance(150)
    await acquire('k51')
    expect(asked[2]).toBe(3) // the answer may have been lost
    expect(nodes[2]?.calls).toHaveLength(before ?? 0)
    hung.delete(2)
    await clock.advance(150)
    nodes[2]?.heal()
    await acquire('k52')
    expect(nodes[2]?.callsOf('acquire').map(({ request }) => request.key)).toContain('k52')
  })

  it('a slow node is not asked for its server id again with each request', async () => {
    const { acquire, nodes, clock, asked, store } = named()
    for (const node of nodes) {
      const tell = node.serverId
      node.serverId = () =>
        new Promise((resolve) => {
          clock.setTimer(60, () => resolve(tell()))
        })
      node.always('acquire', { delayAfterMs: 60 })
    }
    expect(await acquire('k1')).toMatchObject({ code: 'STORE_ERROR', outcome: 'unknown' })
    await store.withdraw('k1', 'claim of k1')
    expect(await acquire('k2')).toMatchObject({ is: 'granted' })
    expect(asked).toEqual([1, 1, 1])
  })

  it('memory stores and SQLite files report a server id, also through a faulty network', async () => {
    const [one, two] = [memoryStore(), memoryStore()]
    const through = faultyStore(one)
    expect(await through.serverId?.()).toBe(await one.serverId())
    expect(await two.serverId()).not.toBe(await one.serverId())
    const doubled = quorumStore([one, through])
    const acquired = doubled.acquire({ key: 'k', claim: 'a', holder: 'a', ttlMs: 1_000 })
    await expect(acquired).rejects.toMatchObject({ option: 'stores[1]' })
    expect(faultyStore({ ...one, serverId: undefined } as never).serverId).toBeUndefined()
    expect(await faultyStore({ ...one, keptForMs: async () => 7 }).keptForMs?.()).toBe(7)

    const folder = mkdtempSync(join(tmpdir(), 'holdfast-quorum-'))
    const file = sqliteStore({ path: join(folder, 'a.db'), Database })
    symlinkSync(join(folder, 'a.db'), join(folder, 'same.db'))
    const same = sqliteStore({ path: join(folder, 'same.db'), Database })
    const other = sqliteStore({ path: join(folder, 'b.db'), Database })
    expect(await same.serverId()).toBe(await file.serverId())
    expect(await other.serverId()).not.toBe(await file.serverId())
    for (const store of [file, same, other]) await store.close()
    rmSync(folder, { recursive: true })
  })
})

describe('members', () => {
  it('two clients whose lists of nodes differ by one still exclude each other', async () => {
    const { client } = createVirtualQuorum(4)
    const old = client({ indexes: [0, 1, 2] })
    const grown = client()
    expect(isGranted(await old.acquire('a'))).toBe(true)
    grown.hangConnections(0)
    expect(isGranted(await grown.acquire('b'))).toBe(false)
    expect(isGranted(await grown.acquire('c'))).toBe(false)
  })
})

describe('capabilities', () => {
  it('a quorum refuses a limit, although each of its nodes honours it', async () => {
    const one = createVirtualQuorum(3).client()
    expect([...one.connections, one.store].map(({ capabilities }) => capabilities.limit)).toEqual([
      true,
      true,
      true,
      false,
    ])
    expect(await one.acquire('a', { limit: 2 })).toMatchObject({ code: 'INVALID_ARGUMENT', option: 'limit' })
    expect(one.connections.flatMap((node) => node.callsOf('acquire'))).toEqual([])
  })

  it('a quorum has the capabilities common to its nodes, and from three nodes on survives a failover', () => {
    const three = quorumStore(stores(3)).capabilities
    expect(three).toMatchObject({
      tokens: 'microseconds',
      fair: false,
      tokenFloor: true,
      wakeUp: 'push',
      clock: 'injected',
    })
    expect(three.holdSurvives).toEqual(['client restart', 'fail-over'])
    expect(three.tokensSurvive).toEqual(['pruning', 'store restart', 'fail-over'])
    expect(quorumStore(stores(2)).capabilities.holdSurvives).toEqual(['client restart'])
  })

  it('a quorum has the limits of its weakest node, and can watch if a majority can', () => {
    const { watch: _, ...mute } = memoryStore()
    const slow = {
      ...mute,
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
    const mixed = quorumStore([memoryStore(), slow, memoryStore()])
    expect(mixed.capabilities).toMatchObject({ ttlMsMin: 50, ttlMsGrain: 1_000, keyBytesMax: 100, wakeUp: 'push' })
    expect(mixed.capabilities.tokensSurvive).toEqual(['pruning', 'fail-over'])
    expect(mixed.watch).toBeDefined()
    expect(quorumStore([memoryStore(), slow]).watch).toBeUndefined()
  })
})

describe('records', () => {
  it('a key is shown as held only if a majority has it, and is listed once', async () => {
    const { client, servers } = createVirtualQuorum(3)
    const one = client()
    await servers[0]?.connect().acquire(one.makeAcquireRequest('x', { key: 'minority' }))
    await one.acquireOrThrow('a', { key: 'held' })
    const look = async (key: string) => (await one.advanceUntilSettled(one.store.inspect(key))).answer
    expect(await look('minority')).toMatchObject({ state: 'free', remainingMs: 0 })
    expect(await look('held')).toMatchObject({ state: 'held', claim: 'a' })
    expect(await look('never')).toBeNull()
    const listed = async (free = false) => {
      const keys: string[] = []
      for await (const { key } of one.store.list({ free })) keys.push(key)
      return keys
    }
    expect((await one.advanceUntilSettled(listed())).answer).toEqual(['held'])
    expect((await one.advanceUntilSettled(listed(true))).answer).toEqual(['held', 'minority'])
    one.hangConnections(2)
    expect((await one.advanceUntilSettled(listed())).answer).toEqual(['held', 'minority']) // node 2 may have it
    one.hangConnections(1)
    expect((await one.advanceUntilSettled(listed())).answer).toMatchObject({ code: 'STORE_ERROR' })
  })

  it('remainingMs is the time for which a majority keeps the lease', async () => {
    const clock = new VirtualClock()
    const nodes = Array.from({ length: 3 }, () => memoryStore({ clock }))
    for (const [i, node] of nodes.entries())
      await node.acquire({ key: 'k', claim: 'a', holder: 'a', ttlMs: 1_000 * (i + 1) })
    const store = quorumStore(nodes, { clock })
    expect(await store.inspect('k')).toMatchObject({ state: 'held', remainingMs: 1_000 })
    await clock.advance(1_500)
    expect(await store.inspect('k')).toMatchObject({ state: 'held' })
    await clock.advance(1_000)
    expect(await store.inspect('k')).toMatchObject({ state: 'free' })
  })
})

it('a node whose method throws at once counts as one failed node', async () => {
  const clock = new VirtualClock()
  const acquire = () => {
    throw new Error('broken')
  }
  const nodes = [{ ...memoryStore({ clock }), acquire }, memoryStore({ clock }), memoryStore({ clock })]
  const store = quorumStore(nodes, { clock })
  await clock.advanceUntil(store.inspect('k'))
  const acquiring = store.acquire({ key: 'k', claim: 'a', holder: 'a', ttlMs: 60_000 })
  expect(await clock.advanceUntil(acquiring)).toMatchObject({ is: 'granted' })
})

it('an attempt that fails late leaves the lease alone that a repeat of its claim has won', async () => {
  const [clock, gate] = [new VirtualClock(), new Gate()]
  const nodes = [0, 1, 2].map(() => memoryStore({ clock }))
  const refuse = () => gate.wait().then(() => Promise.reject(new StoreError('refused', { outcome: 'none' })))
  const failingOnce = nodes.map((node) => ({ ...node, acquire: vi.fn(node.acquire).mockImplementationOnce(refuse) }))
  const store = quorumStore(failingOnce, { clock })
  const request = { key: 'k', claim: 'a', holder: 'a', ttlMs: 60_000 }
  const first = store.acquire(request).catch((error) => error)
  await clock.settle()
  expect(await store.acquire(request)).toMatchObject({ is: 'granted' })
  gate.open()
  await clock.advanceUntil(first)
  await clock.advance(1_000)
  for (const node of nodes) expect(await node.inspect('k')).toMatchObject({ state: 'held', claim: 'a' })
})

describe('close', () => {
  it('close rejects with the error of a node, and still closes the other nodes', async () => {
    const others = stores(2)
    const broken = { ...memoryStore(), close: () => Promise.reject(new Error('broken')) }
    await expect(quorumStore([broken, ...others]).close()).rejects.toThrow('broken')
    await expect(others[1]?.inspect('k')).rejects.toMatchObject({ code: 'STORE_ERROR' })
  })

  it('a watch ends when all nodes are closed', async () => {
    const nodes = stores(3)
    const wakeUps = quorumStore(nodes).watch?.('k', { claim: 'a', signal: new AbortController().signal }) ?? []
    let count = 0
    for await (const _ of wakeUps) if (++count === 1) await Promise.all(nodes.map((node) => node.close()))
    expect(count).toBe(1)
  })

  it('close closes the nodes unless closeStores is false', async () => {
    const kept = stores(3)
    await quorumStore(kept, { closeStores: false }).close()
    expect(await kept[0]?.inspect('k')).toBeNull()
    await quorumStore(kept).close()
    await expect(kept[2]?.inspect('k')).rejects.toMatchObject({ code: 'STORE_ERROR' })
  })
})
