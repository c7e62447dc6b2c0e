// Each store operation must take effect once and report its result, even if the response is lost. A proxy loses it in
// each way that an API server or a network can:
//   applied  The request is applied, and the client gets a 504.
//   late     The client gets a 504, and the test delivers the request afterwards.
//   lost     The request is applied, and the connection breaks.
//   hang     The request is applied, and the client gets no response.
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
let namespace: KubernetesNamespace
let client: ReturnType<typeof createOfficialClient>
beforeAll(async () => {
  server = await KubernetesServer.start()
  proxy = await KubernetesProxy.start(server)
  namespace = await server.namespace()
  client = createOfficialClient(proxy, namespace.token)
  // The first grant of a key takes a second, so the Leases of all tests are acquired concurrently.
  unusedLeases.push(...(await Promise.all(Array.from({ length: 40 }, createHeldLease))))
})
afterAll(async () => {
  await proxy?.stop()
  await server?.stop()
})

const createStore = (clock?: VirtualClock): LeaseStore =>
  kubernetesStore(client.api, { namespace: namespace.name, ...(clock === undefined ? {} : { clock }) })

let keyCount = 0
const readVersion = async (key: string) => (await namespace.readLease(key))?.metadata?.resourceVersion

/** Acquires a new key through `holderStore`, and prepares a request for it with another claim. */
async function createHeldLease() {
  const key = `lost-${++keyCount}`
  const request = { key, claim: systemRandom.claim(), holder: 'pod', ttlMs: 600_000 }
  const nextRequest = { ...request, claim: systemRandom.claim() }
  const holderStore = createStore()
  const { token } = (await holderStore.acquire(request)) as { token: number }
  return { key, holderStore, grant: { ...request, token }, nextRequest, initialVersion: await readVersion(key) }
}
type HeldLease = Awaited<ReturnType<typeof createHeldLease>>

const unusedLeases: HeldLease[] = []
function takeHeldLease(): HeldLease {
  const lease = unusedLeases.pop()
  if (lease === undefined) throw new Error('beforeAll must create more Leases')
  return lease
}

interface Operation {
  /** The verb of the request whose response is lost. */
  readonly verb: Fault['verb']
  run(store: LeaseStore, lease: HeldLease, timeoutMs?: number): Promise<unknown>
  /** The result of the first call, or of its retry if that call fails. */
  expectedResult(lease: HeldLease): object | undefined
  /** The stored state afterwards. `changes` counts the grants of the key. */
  expectedState(lease: HeldLease): object
}

const callOptions = (timeoutMs?: number) => (timeoutMs === undefined ? undefined : { timeoutMs })

const OPERATIONS: Record<string, Operation> = {
  'an acquire that replaces the holder': {
    verb: 'update',
    run: (store, { grant, nextRequest }, timeoutMs) =>
      store.acquire({ ...nextRequest, replaces: grant.claim }, callOptions(timeoutMs)),
    expectedResult: ({ grant }) => ({ is: 'granted', token: grant.token + 1, replaced: true }),
    expectedState: ({ nextRequest, grant }) => ({
      state: 'held',
      claim: nextRequest.claim,
      token: grant.token + 1,
      changes: 2,
    }),
  },
  'an acquire that the holder repeats': {
    verb: 'update',
    run: (store, { grant: { token: _, ...request } }, timeoutMs) => store.acquire(request, callOptions(timeoutMs)),
    expectedResult: ({ grant }) => ({ is: 'granted', token: grant.token }),
    expectedState: ({ grant }) => ({ state: 'held', claim: grant.claim, token: grant.token, changes: 1 }),
  },
  renew: {
    verb: 'update',
    run: (store, { grant }, timeoutMs) => store.renew([grant], callOptions(timeoutMs)),
    expectedResult: () => [{ is: 'renewed' }],
    expectedState: ({ grant }) => ({ state: 'held', claim: grant.claim, token: grant.token, changes: 1 }),
  },
  release: {
    verb: 'update',
    run: (store, { grant }, timeoutMs) => store.release(grant, callOptions(timeoutMs)),
    expectedResult: () => ({ is: 'released' }),
    expectedState: ({ grant }) => ({ state: 'free', token: grant.token }),
  },
  withdraw: {
    verb: 'update',
    run: (store, { key, grant }, timeoutMs) => store.withdraw(key, grant.claim, callOptions(timeoutMs)),
    expectedResult: () => undefined,
    expectedState: ({ grant }) => ({ state: 'free', token: grant.token }),
  },
  revoke: {
    verb: 'update',
    run: (store, { key }, timeoutMs) => store.revoke(key, {}, callOptions(timeoutMs)),
    expectedResult: ({ grant }) => ({ claim: grant.claim, token: grant.token }),
    expectedState: ({ grant }) => ({ state: 'held', claim: grant.claim, revoked: true }),
  },
  inspect: {
    verb: 'get',
    run: (store, { key }, timeoutMs) => store.inspect(key, callOptions(timeoutMs)),
    expectedResult: ({ grant }) => ({ state: 'held', claim: grant.claim, token: grant.token }),
    expectedState: ({ grant }) => ({ state: 'held', claim: grant.claim, token: grant.token, changes: 1 }),
  },
}

/** Like `toMatchObject`, but also for an operation that returns nothing. */
function expectResult(actual: unknown, expected: object | undefined) {
  if (expected === undefined) expect(actual).toBeUndefined()
  else expect(actual).toMatchObject(expected)
}

describe.each(Object.entries(OPERATIONS))('%s', (_, { verb, run, expectedResult, expectedState }) => {
  it.each(['applied', 'late', 'lost'] as const)(
    'with the fault "%s", the operation takes effect once and reports its result',
    async (fault) => {
      const lease = takeHeldLease()
      proxy.injectFault({ verb, is: fault })

      const firstResult = await run(createStore(), lease).catch((error: unknown) => error)

      // The store does not retry a failed read. It leaves that to its caller.
      if (verb === 'get' && firstResult instanceof Error) {
        expect(firstResult).toMatchObject({ code: 'STORE_ERROR' })
        expectResult(await run(createStore(), lease), expectedResult(lease))
      } else expectResult(firstResult, expectedResult(lease))

      // The proxy did hold back a late request. If that is a write, the server now rejects it as a conflict.
      expect(proxy.delayedRequests).toHaveLength(fault === 'late' ? 1 : 0)
      for (const deliver of proxy.delayedRequests.splice(0))
        if (verb !== 'get') await expect(deliver()).rejects.toThrow(/has been modified/)

      expect(await lease.holderStore.inspect(lease.key)).toMatchObject(expectedState(lease))
      proxy.heal()
    },
  )

  it('without a response, the operation times out, and its retry reports the result without a second effect', async () => {
    const lease = takeHeldLease()
    const clock = new VirtualClock()
    const store = createStore(clock)
    const requestsBefore = proxy.requests.length
    proxy.injectFault({ verb, is: 'hang' })

    // The virtual clock holds back the timeout until the request has arrived.
    const failure = run(store, lease, 2_000).catch((error: unknown) => error)
    await waitUntil('the request to arrive', async () =>
      verb === 'get'
        ? proxy.requests.slice(requestsBefore).includes(`get ${lease.key}`)
        : (await readVersion(lease.key)) !== lease.initialVersion,
    )
    await clock.advance(2_000)

    // A read changes nothing, so only a write has an unknown outcome.
    expect(await failure).toMatchObject({ code: 'STORE_ERROR', outcome: verb === 'get' ? 'none' : 'unknown' })
    expectResult(await run(store, lease), expectedResult(lease))
    expect(await lease.holderStore.inspect(lease.key)).toMatchObject(expectedState(lease))
    proxy.heal()
  })
})

it('a creation whose response is lost is read back, and the Lease is created and granted once', async () => {
  for (const fault of ['applied', 'late', 'lost'] as const) {
    const key = `lost-${++keyCount}`
    const request = { key, claim: systemRandom.claim(), holder: 'pod', ttlMs: 60_000 }
    proxy.injectFault({ verb: 'create', is: fault })

    expect(await createStore().acquire(request)).toMatchObject({ is: 'granted' })

    expect(proxy.delayedRequests).toHaveLength(fault === 'late' ? 1 : 0)
    for (const deliver of proxy.delayedRequests.splice(0)) await expect(deliver()).rejects.toThrow(/already exists/)

    expect((await namespace.readLease(key))?.spec).toMatchObject({
      holderIdentity: `pod_${request.claim}`,
      leaseTransitions: 1,
    })
    proxy.heal()
  }
})

it("a forced revoke whose response is lost frees the key, and the holder's next renewal reports it", async () => {
  for (const fault of ['applied', 'late', 'lost'] as const) {
    const { key, grant, holderStore } = takeHeldLease()
    proxy.injectFault({ verb: 'update', is: fault })

    expect(await createStore().revoke(key, { force: true })).toMatchObject({ state: 'held', claim: grant.claim })
    expect(await createStore().revoke(key, { force: true })).toBeNull()

    expect(proxy.delayedRequests).toHaveLength(fault === 'late' ? 1 : 0)
    for (const deliver of proxy.delayedRequests.splice(0)) await expect(deliver()).rejects.toThrow(/has been modified/)

    expect(await holderStore.inspect(key)).toMatchObject({ state: 'free', token: grant.token })
    expect(await holderStore.renew([grant])).toMatchObject([{ is: 'lost', reason: 'revoked' }])
    proxy.heal()
  }
})
