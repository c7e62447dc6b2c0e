// Every operation is applied while its response is lost, in each way that an API server or a network can lose it.
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { systemRandom } from '../../../../src/core/random.js'
import type { LeaseStore } from '../../../../src/protocol/contract.js'
import { kubernetesStore } from '../../../../src/stores/kubernetes/index.js'
import { VirtualClock } from '../../../../src/testing/index.js'
import { KubernetesServer } from '../../../servers/kubernetes.js'
import type { KubernetesNamespace } from '../../../servers/kubernetes-namespace.js'
import { type Fault, KubernetesProxy } from '../../../servers/kubernetes-proxy.js'
import { waitUntil } from '../../../servers/waiting.js'
import { createOfficialClient } from '../client-node.js'

let server: KubernetesServer
let proxy: KubernetesProxy
let jobs: KubernetesNamespace
let client: ReturnType<typeof createOfficialClient>
beforeAll(async () => {
  server = await KubernetesServer.start()
  proxy = await KubernetesProxy.start(server)
  jobs = await server.namespace()
  client = createOfficialClient(proxy, jobs.token)
  // The first grant of a new name takes its time: of all at once.
  pool.push(...(await Promise.all(Array.from({ length: 40 }, make))))
})
afterAll(async () => {
  await proxy?.stop()
  await server?.stop()
})

const open = (clock?: VirtualClock): LeaseStore =>
  kubernetesStore(client.api, { namespace: jobs.name, ...(clock === undefined ? {} : { clock }) })

let keys = 0
const versionOf = async (key: string) => (await jobs.readLease(key))?.metadata?.resourceVersion

/** A Lease that one claim holds, and the next waits for. */
async function make() {
  const key = `lost-${++keys}`
  const [mine, next] = [0, 1].map(() => ({ key, claim: systemRandom.claim(), holder: 'pod', ttlMs: 600_000 }))
  if (mine === undefined || next === undefined) throw new Error('two claims')
  const far = open()
  const { token } = (await far.acquire(mine)) as { token: number }
  return { key, far, mine: { ...mine, token }, next, version: await versionOf(key) }
}
type Held = Awaited<ReturnType<typeof make>>
const pool: Held[] = []
function held(): Held {
  const at = pool.pop()
  if (at === undefined) throw new Error('more Leases are needed')
  return at
}

interface Verb {
  readonly verb: Fault['verb']
  /** The operation, which is retried if its response is lost. */
  ask(store: LeaseStore, at: Held, timeoutMs?: number): Promise<unknown>
  /** The expected result, at once or from the retry. */
  reported(at: Held): object | undefined
  /** The expected stored state. */
  stands(at: Held): object
}

const call = (timeoutMs?: number) => (timeoutMs === undefined ? undefined : { timeoutMs })

const VERBS: Record<string, Verb> = {
  'acquire, of a lease that is passed on': {
    verb: 'update',
    ask: (store, { mine, next }, timeoutMs) => store.acquire({ ...next, replaces: mine.claim }, call(timeoutMs)),
    reported: ({ mine }) => ({ is: 'granted', token: mine.token + 1, replaced: true }),
    stands: ({ next, mine }) => ({ state: 'held', claim: next.claim, token: mine.token + 1, changes: 2 }),
  },
  'acquire, repeated by the holder': {
    verb: 'update',
    ask: (store, { mine: { token: _, ...request } }, timeoutMs) => store.acquire(request, call(timeoutMs)),
    reported: ({ mine }) => ({ is: 'granted', token: mine.token }),
    stands: ({ mine }) => ({ state: 'held', claim: mine.claim, token: mine.token, changes: 1 }),
  },
  renew: {
    verb: 'update',
    ask: (store, { mine }, timeoutMs) => store.renew([mine], call(timeoutMs)),
    reported: () => [{ is: 'renewed' }],
    stands: ({ mine }) => ({ state: 'held', claim: mine.claim, token: mine.token, changes: 1 }),
  },
  release: {
    verb: 'update',
    ask: (store, { mine }, timeoutMs) => store.release(mine, call(timeoutMs)),
    reported: () => ({ is: 'released' }),
    stands: ({ mine }) => ({ state: 'free', token: mine.token }),
  },
  withdraw: {
    verb: 'update',
    ask: (store, { key, mine }, timeoutMs) => store.withdraw(key, mine.claim, call(timeoutMs)),
    reported: () => undefined,
    stands: ({ mine }) => ({ state: 'free', token: mine.token }),
  },
  revoke: {
    verb: 'update',
    ask: (store, { key }, timeoutMs) => store.revoke(key, {}, call(timeoutMs)),
    reported: ({ mine }) => ({ claim: mine.claim, token: mine.token }),
    stands: ({ mine }) => ({ state: 'held', claim: mine.claim, revoked: true }),
  },
  inspect: {
    verb: 'get',
    ask: (store, { key }, timeoutMs) => store.inspect(key, call(timeoutMs)),
    reported: ({ mine }) => ({ state: 'held', claim: mine.claim, token: mine.token }),
    stands: ({ mine }) => ({ state: 'held', claim: mine.claim, token: mine.token, changes: 1 }),
  },
}

/** Prepares a result for comparison with the expected one. */
function expectResult(reported: unknown, expected: object | undefined) {
  if (expected === undefined) expect(reported).toBeUndefined()
  else expect(reported).toMatchObject(expected)
}

describe.each(Object.entries(VERBS))('%s', (_, { verb, ask, reported, stands }) => {
  it.each(['applied', 'late', 'lost'] as const)('%s: has its effect once, and is reported', async (is) => {
    const at = held()
    proxy.injectFault({ verb, is })
    const first = await ask(open(), at).catch((error: unknown) => error)
    // What only reads is not asked again by the store: the client does that.
    if (verb === 'get' && first instanceof Error) {
      expect(first).toMatchObject({ code: 'STORE_ERROR' })
      expectResult(await ask(open(), at), reported(at))
    } else expectResult(first, reported(at))
    expect(proxy.delayedRequests).toHaveLength(is === 'late' ? 1 : 0) // the fault was met
    for (const late of proxy.delayedRequests.splice(0))
      if (verb !== 'get') await expect(late()).rejects.toThrow(/has been modified/)
    expect(await at.far.inspect(at.key)).toMatchObject(stands(at))
    proxy.heal()
  })

  it('hang: fails when its time is over, a write with outcome unknown, and its repeat finds its own', async () => {
    const at = held()
    const clock = new VirtualClock()
    const store = open(clock)
    const asked = proxy.requests.length
    proxy.injectFault({ verb, is: 'hang' })
    const outcome = ask(store, at, 2_000).catch((error: unknown) => error)
    await waitUntil('it is done', async () =>
      verb === 'get' ? proxy.requests.slice(asked).includes(`get ${at.key}`) : (await versionOf(at.key)) !== at.version,
    )
    await clock.advance(2_000)
    // A read does nothing, whether its answer comes or not.
    expect(await outcome).toMatchObject({ code: 'STORE_ERROR', outcome: verb === 'get' ? 'none' : 'unknown' })
    expectResult(await ask(store, at), reported(at))
    expect(await at.far.inspect(at.key)).toMatchObject(stands(at))
    proxy.heal()
  })
})

it('a creation whose response is lost is read back, and the Lease is created and granted once', async () => {
  for (const is of ['applied', 'late', 'lost'] as const) {
    const key = `lost-${++keys}`
    const mine = { key, claim: systemRandom.claim(), holder: 'pod', ttlMs: 60_000 }
    proxy.injectFault({ verb: 'create', is })
    expect(await open().acquire(mine)).toMatchObject({ is: 'granted' })
    expect(proxy.delayedRequests).toHaveLength(is === 'late' ? 1 : 0)
    for (const late of proxy.delayedRequests.splice(0)) await expect(late()).rejects.toThrow(/already exists/)
    expect((await jobs.readLease(key))?.spec).toMatchObject({
      holderIdentity: `pod_${mine.claim}`,
      leaseTransitions: 1,
    })
    proxy.heal()
  }
})

it('a forced revocation whose response is lost frees the key, and the holder learns of it', async () => {
  for (const is of ['applied', 'late', 'lost'] as const) {
    const at = held()
    proxy.injectFault({ verb: 'update', is })
    expect(await open().revoke(at.key, { force: true })).toMatchObject({ state: 'held', claim: at.mine.claim })
    expect(await open().revoke(at.key, { force: true })).toBeNull()
    expect(proxy.delayedRequests).toHaveLength(is === 'late' ? 1 : 0)
    for (const late of proxy.delayedRequests.splice(0)) await expect(late()).rejects.toThrow(/has been modified/)
    expect(await at.far.inspect(at.key)).toMatchObject({ state: 'free', token: at.mine.token })
    expect(await at.far.renew([at.mine])).toMatchObject([{ is: 'lost', reason: 'revoked' }])
    proxy.heal()
  }
})
