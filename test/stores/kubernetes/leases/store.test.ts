// The specifics of the Kubernetes store, on a real API server: sharing a Lease with client-go, the contents and names
// of Lease objects, error responses, and the watch.
import { readFileSync } from 'node:fs'
import { afterAll, beforeAll, describe, expect, expectTypeOf, it } from 'vitest'
import { systemRandom } from '../../../../src/core/random.js'
import { createLeases } from '../../../../src/index.js'
import type { LeaseStore } from '../../../../src/protocol/contract.js'
import {
  type KubernetesLeases,
  type KubernetesWatch,
  kubernetesRole,
  kubernetesStore,
} from '../../../../src/stores/kubernetes/index.js'
import { parseLease } from '../../../../src/stores/kubernetes/leases/lease.js'
import { fromMicroTime, toMicroTime } from '../../../../src/stores/kubernetes/leases/micro-time.js'
import { fromLeaseName, toLeaseName } from '../../../../src/stores/kubernetes/leases/names.js'
import { VirtualClock } from '../../../../src/testing/index.js'
import type { CoordinationV1Api, Watch } from '../../../clients/node_modules/@kubernetes/client-node/dist/index.js'
import { KubernetesServer } from '../../../servers/kubernetes.js'
import type { KubernetesNamespace } from '../../../servers/kubernetes-namespace.js'
import { KubernetesProxy } from '../../../servers/kubernetes-proxy.js'
import { waitUntil } from '../../../servers/waiting.js'
import { createOfficialClient } from '../client-node.js'
import { Elector } from './elector.js'

const namespace = 'jobs'
let server: KubernetesServer
let proxy: KubernetesProxy
let jobsNamespace: KubernetesNamespace
let client: ReturnType<typeof createOfficialClient>
beforeAll(async () => {
  server = await KubernetesServer.start()
  proxy = await KubernetesProxy.start(server)
  jobsNamespace = await server.namespace(namespace)
  client = createOfficialClient(proxy, jobsNamespace.token)
})
afterAll(async () => {
  await proxy?.stop()
  await server?.stop()
})

const LEASE_COUNT = 'count/leases.coordination.k8s.io'
/** The highest value of `leaseTransitions`. */
const INT32_MAX = 2 ** 31 - 1

let keyCount = 0
const uniqueKey = () => `k${++keyCount}`
const createStore = (): LeaseStore => kubernetesStore(client.api, { namespace, watch: client.watch })
const makeRequest = (key: string, ttlMs = 60_000) => ({ key, claim: systemRandom.claim(), holder: 'pod', ttlMs })
const readLease = (key: string) => jobsNamespace.readLease(toLeaseName(key))

/** Expects a permanent error that ends an unlimited wait. */
async function expectPermanentError(store: LeaseStore, key: string, message: RegExp) {
  const leases = createLeases({ store, closeStore: false })
  await expect(leases.acquire(key, { waitMs: Number.POSITIVE_INFINITY })).rejects.toMatchObject({
    code: 'STORE_ERROR',
    outcome: 'none',
    permanent: true,
    message: expect.stringMatching(message),
  })
  await leases.close()
}

describe('arguments', () => {
  it("the classes of @kubernetes/client-node match the store's types", () => {
    expectTypeOf<CoordinationV1Api>().toExtend<KubernetesLeases>()
    expectTypeOf<Watch>().toExtend<KubernetesWatch>()
    expectTypeOf<Watch>().not.toExtend<KubernetesLeases>()
  })

  it('an invalid API object, namespace or Role name is rejected', () => {
    expect(() => kubernetesStore({} as never, { namespace: 'a' })).toThrow(/^api must be a CoordinationV1Api/)
    expect(() => kubernetesStore(client.api, { namespace: 'A_b' })).toThrow(/^namespace must be a namespace name/)

    for (const namespace of [undefined, '', 'A_b', 'a\nb'])
      expect(() => kubernetesRole({ namespace } as never)).toThrow(/^namespace must be a namespace name/)
    expect(() => kubernetesRole({ namespace: 'a', name: 'b\nc' })).toThrow(/^name must be a Role name/)
  })
})

describe.concurrent('a Lease shared with client-go', () => {
  it('Holdfast and client-go take over from each other only after the holder stops renewing', async () => {
    const key = uniqueKey()
    const store = createStore()
    const elector = new Elector(client.api, key, { namespace, identity: 'host_1234', seconds: 3 })
    expect(await elector.tryAcquireOrRenew()).toBe(true)
    const request = makeRequest(key, 3_000)

    const electorRenewsUntilMs = performance.now() + 6_500
    await waitUntil('client-go to renew for more than two TTLs', async () => {
      expect(await store.acquire(request)).toMatchObject({ is: 'held', holder: 'host' })
      expect(await elector.tryAcquireOrRenew()).toBe(true)
      return performance.now() > electorRenewsUntilMs
    })
    const firstGrant = await waitUntil('Holdfast to take over', async () => {
      const result = await store.acquire(request)
      return result.is === 'granted' ? result : undefined
    })

    const storeRenewsUntilMs = performance.now() + 6_500
    await waitUntil('Holdfast to renew for more than two TTLs', async () => {
      expect(await store.renew([request])).toMatchObject([{ is: 'renewed' }])
      expect(await elector.tryAcquireOrRenew()).toBe(false)
      return performance.now() > storeRenewsUntilMs
    })

    // client-go leaves the revocation in the annotation, where it must not apply to the next holder.
    await store.revoke(key)
    await waitUntil('client-go to take over', () => elector.tryAcquireOrRenew())
    expect(await store.renew([request])).toMatchObject([{ is: 'lost' }])
    expect(await store.inspect(key)).toMatchObject({ state: 'held', revoked: false, holder: 'host' })

    await elector.release()
    const secondGrant = await store.acquire(makeRequest(key))
    expect(secondGrant.token).toBeGreaterThan(firstGrant.token)
  })

  it('a Lease that client-go created can be inspected, revoked by force and acquired', async () => {
    const key = uniqueKey()
    const store = createStore()
    const elector = new Elector(client.api, key, { namespace, identity: 'host_1234', seconds: 60 })
    expect(await elector.tryAcquireOrRenew()).toBe(true)
    const heldByElector = { key, state: 'held', holder: 'host', changes: 1 }
    expect(await store.inspect(key)).toMatchObject(heldByElector)

    expect(await store.revoke(key, { force: true })).toMatchObject(heldByElector)
    expect(await store.revoke(key, { force: true })).toBeNull()
    expect((await readLease(key))?.spec?.holderIdentity).toBe('')

    expect(await store.acquire(makeRequest(key))).toMatchObject({ is: 'granted' })
    expect(await elector.tryAcquireOrRenew()).toBe(false)
    expect(await store.inspect(key)).toMatchObject({ state: 'held', holder: 'pod', changes: 1 })
  })
})

describe.concurrent('the Lease object', () => {
  it('a Lease names its holder, counts every grant, and keeps its spec when other clients write', async () => {
    const key = uniqueKey()
    const store = createStore()
    const request = makeRequest(key)

    const grant = await store.acquire(request)
    const { spec, metadata } = (await readLease(key)) ?? {}
    expect(spec).toMatchObject({
      holderIdentity: `pod_${request.claim}`,
      leaseDurationSeconds: 60,
      leaseTransitions: 1,
    })
    // A token is the creation time in seconds times 2^21, plus the number of grants.
    expect(grant).toMatchObject({ token: (Date.parse(String(metadata?.creationTimestamp)) / 1_000) * 2 ** 21 + 1 })

    // Other electors would mistake any change of the spec for a renewal.
    const otherStore = createStore()
    await otherStore.withdraw(key, systemRandom.claim())
    await otherStore.revoke(key)
    expect((await readLease(key))?.spec).toEqual(spec)

    await store.release({ ...request, token: 0 })
    await store.acquire(makeRequest(key))
    expect((await readLease(key))?.spec).toMatchObject({ leaseTransitions: 2 })
  })

  it('each renewal is a single PUT that changes only renewTime in the spec', async () => {
    const key = uniqueKey()
    const store = createStore()
    const request = makeRequest(key)
    await store.acquire(request)
    const specBefore = (await readLease(key))?.spec
    const requestsBefore = proxy.requests.length

    for (let i = 0; i < 5; i++) await store.renew([request])

    const requestsForKey = proxy.requests.slice(requestsBefore).filter((line) => line.endsWith(` ${key}`))
    expect(requestsForKey).toEqual(Array(5).fill(`update ${key}`))
    const { renewTime, ...otherFields } = (await readLease(key))?.spec ?? {}
    expect({ ...otherFields, renewTime: specBefore?.renewTime }).toEqual(specBefore)
    expect(String(renewTime) > String(specBefore?.renewTime)).toBe(true)
  })

  it('a renewal does not recreate a deleted Lease, and tokens keep rising', async () => {
    const key = uniqueKey()
    const store = createStore()
    const request = makeRequest(key)
    const firstGrant = await store.acquire(request)

    await jobsNamespace.deleteLease(key)
    expect(await store.renew([request])).toMatchObject([{ is: 'lost' }])
    expect(await readLease(key)).toBeUndefined()

    const secondGrant = await store.acquire(makeRequest(key))
    expect(secondGrant.token).toBeGreaterThan(firstGrant.token)

    // As a negative control, a PUT without the uid does recreate the Lease, with the holder that had lost it.
    const lease = await client.api.readNamespacedLease({ name: key, namespace })
    await jobsNamespace.deleteLease(key)
    const { uid: _, ...metadata } = lease.metadata ?? {}
    await client.api.replaceNamespacedLease({ name: key, namespace, body: { ...lease, metadata } as never })
    expect(await readLease(key)).toBeDefined()
  })

  /** Edits the Lease as if it had been granted this many times. */
  async function setTransitions(key: string, leaseTransitions: number) {
    const lease = await client.api.readNamespacedLease({ name: key, namespace })
    const body = { ...lease, spec: { ...lease.spec, leaseTransitions } }
    await client.api.replaceNamespacedLease({ name: key, namespace, body })
  }

  it('tokens keep rising through two overflows of leaseTransitions', async () => {
    const key = uniqueKey()
    const store = createStore()
    let previousToken = 0

    // Each value is set before one grant, and 0 leaves the counter alone. An overflow resets the counter to 2^21.
    for (const transitions of [0, 2 ** 21 - 2, 2 ** 21 - 1, 2 ** 21, INT32_MAX - 1, 0, 0, INT32_MAX, 0]) {
      if (transitions > 0) await setTransitions(key, transitions)
      const request = makeRequest(key)
      const result = await store.acquire(request)
      expect(result).toMatchObject({ is: 'granted' })
      expect(result.token).toBeGreaterThan(previousToken)
      previousToken = result.token
      await store.release({ ...request, token: 0 })
    }

    expect((await readLease(key))?.spec?.leaseTransitions).toBe(2 ** 21 + 1)
  })

  it('a ten-year lease can be replaced as leaseTransitions overflows, and withdrawn claims stay rejected', async () => {
    const key = uniqueKey()
    const request = (claim: string) => ({ ...makeRequest(key, 3_650 * 86_400_000), claim, meta: claim })
    await createStore().acquire(request('a'))
    await createStore().withdraw(key, 'withdrawn')
    await setTransitions(key, INT32_MAX)
    const token = ((await createStore().inspect(key))?.token ?? 0) + 1

    expect(await createStore().acquire({ ...request('b'), replaces: 'a' })).toMatchObject({ is: 'granted', token })

    expect(await createStore().acquire({ ...request('c'), replaces: 'a' })).toMatchObject({ is: 'held' })
    expect(await createStore().acquire(request('withdrawn'))).toMatchObject({ because: 'ended' })
    await createStore().renew([request('b')])
    expect(await createStore().inspect(key)).toMatchObject({ state: 'held', meta: 'b', token, changes: 2 ** 31 })
  })

  it('a carried-transitions annotation that is not a number is rejected', () => {
    const metadata = { name: 'k', annotations: { 'holdfast/carried-transitions': 'many' } }
    expect(() => parseLease('k', { metadata })).toThrow(/is not a count/)
  })

  it('a Lease that is recreated after 1,000 grants a second continues with a higher token', () => {
    const computeToken = (createdAtSeconds: number, leaseTransitions: number) =>
      parseLease('k', {
        metadata: { name: 'k', creationTimestamp: new Date(1_000 * createdAtSeconds) },
        spec: { leaseTransitions },
      }).record.token

    // The Unix time 1.8e9 is in the year 2027, and 3.6e9 is in 2084.
    for (const ageSeconds of [1, 60, 3_600, 2_000_000])
      expect(computeToken(1.8e9 + ageSeconds, 1)).toBeGreaterThan(computeToken(1.8e9, 1_000 * ageSeconds))
    expect(Number.isSafeInteger(computeToken(3.6e9, INT32_MAX))).toBe(true)
  })

  it.each(['no JSON', 'null', '"text"', '{"ended":5}', '{"ended":[null]}'])(
    'a record annotation that was edited to %s causes a permanent error',
    async (record) => {
      const key = uniqueKey()
      const store = createStore()
      await jobsNamespace.createLease({ metadata: { name: key, annotations: { 'holdfast/record': record } } })

      await expectPermanentError(store, key, /remove the annotation/)
    },
  )

  it('a new Lease is granted at the first attempt, for its whole TTL', async () => {
    const ttlMs = 10_000 // first-grant.test.ts covers shorter TTLs, whose calls have less time.
    const leases = createLeases({ store: createStore(), ttlMs })
    const startMs = performance.now()

    const lease = await leases.tryAcquire(uniqueKey())

    // The first grant takes a second, which must not count against the TTL. The margin takes a tenth of the TTL.
    expect((lease?.remainingMs ?? 0) + performance.now() - startMs).toBeGreaterThan(0.9 * ttlMs + 900)
    await lease?.release()
    await leases.close()
  })

  it('a new Lease goes to exactly one of three concurrent clients', async () => {
    const key = uniqueKey()
    const clients = [1, 2, 3].map(() => createLeases({ store: createStore(), callTimeoutMs: 10_000, waitMs: 0 }))

    // The order of the requests is not forced here. first-grant.test.ts runs the same race in virtual time.
    const leases = await Promise.all(clients.map((client) => client.tryAcquire(key)))

    expect(leases.filter((lease) => lease !== null)).toHaveLength(1)
    await Promise.all(leases.map((lease) => lease?.release()))
    await Promise.all(clients.map((client) => client.close()))
  })

  it('a TTL is rounded up to whole seconds, never down', async () => {
    const key = uniqueKey()

    expect(await createStore().acquire(makeRequest(key, 1_001))).toMatchObject({ is: 'granted', ttlMs: 2_000 })
    expect((await readLease(key))?.spec?.leaseDurationSeconds).toBe(2)
  })
})

describe.concurrent('names and timestamps', () => {
  it.each(['my-controller', 'a.b', 'A', 'a b', 'user:42', '-', 'holdfast-k-x', 'é', '🙂', 'x'.repeat(253)])(
    'the key %s maps to a valid Lease name and back',
    (key) => {
      expect(toLeaseName(key)).toMatch(/^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$/)
      expect(toLeaseName(key).length).toBeLessThanOrEqual(253)
      expect(fromLeaseName(toLeaseName(key))).toBe(key)
    },
  )

  it('a key that is too long for a name is read from its annotation, and a hash collision is an error', async () => {
    const longKey = 'Ä'.repeat(200)
    const store = createStore()
    await store.acquire(makeRequest(longKey))

    expect((await store.inspect(longKey))?.key).toBe(longKey)
    const listedKeys: string[] = []
    for await (const record of store.list({ prefix: 'Ä' })) listedKeys.push(record.key)
    expect(listedKeys).toEqual([longKey])

    // Simulates a collision by writing another key into the annotation.
    const name = toLeaseName(longKey)
    const lease = await client.api.readNamespacedLease({ name, namespace })
    const metadata = { ...lease.metadata, annotations: { ...lease.metadata?.annotations, 'holdfast/key': 'other' } }
    await client.api.replaceNamespacedLease({ name, namespace, body: { ...lease, metadata } })
    await expect(store.inspect(longKey)).rejects.toThrow(/belongs to another key/)
    await expectPermanentError(store, longKey, /rename the key/)
  })

  it('a timestamp keeps all six digits of its microseconds when it is formatted and parsed', () => {
    // The epoch, two leap days, the last microsecond of 2024, and 1 March 2100, which follows no leap day.
    for (const us of [0, 951_782_400_000_000, 1_709_164_800_000_001, 1_735_689_599_999_999, 4_107_542_400_123_456]) {
      expect(fromMicroTime(toMicroTime(us))).toBe(us)
      expect(toMicroTime(us).slice(0, 19)).toBe(new Date(us / 1e3).toISOString().slice(0, 19))
    }
  })
})

it('the same timestamps, as Dates from a read and as strings from a watch, do not look like a renewal', () => {
  const acquireTime = '2026-01-01T00:00:00.123456Z'
  const renewTime = '2026-01-01T00:00:10.999999Z'
  /** Waiters treat a change of `beat` as a renewal. */
  const parseBeat = (spec: object) =>
    parseLease('k', { metadata: { name: 'k', creationTimestamp: new Date(0) }, spec }).beat

  const beatFromStrings = parseBeat({ acquireTime, renewTime })

  expect(parseBeat({ acquireTime: new Date(acquireTime), renewTime: new Date(renewTime) })).toBe(beatFromStrings)
  expect(parseBeat({ acquireTime, renewTime: '2026-01-01T00:00:11.999999Z' })).not.toBe(beatFromStrings)
})

describe('responses of the API server', () => {
  it('a write with a 504 or a broken connection is read back, and a write that arrives late is harmless', async () => {
    const key = uniqueKey()
    const store = createStore()
    const request = makeRequest(key)

    proxy.injectFault({ verb: 'create', is: 'applied' })
    expect(await store.acquire(request)).toMatchObject({ is: 'granted' })
    proxy.injectFault({ verb: 'update', is: 'applied' })
    expect(await store.renew([request])).toMatchObject([{ is: 'renewed' }])

    proxy.injectFault({ verb: 'update', is: 'late' })
    expect(await store.renew([request])).toMatchObject([{ is: 'renewed' }])
    await expect(proxy.delayedRequests.shift()?.()).rejects.toThrow(/has been modified/)

    proxy.injectFault({ verb: 'update', is: 'lost' })
    expect(await store.renew([request])).toMatchObject([{ is: 'renewed' }])
    expect((await readLease(key))?.spec).toMatchObject({ leaseTransitions: 1 })
  })

  it('a write without a response times out with the outcome unknown', async () => {
    const store = createStore()
    const request = makeRequest(uniqueKey())
    await store.acquire(request)

    proxy.injectFault({ verb: 'update', is: 'hang' })
    await expect(store.renew([request], { timeoutMs: 300 })).rejects.toMatchObject({ outcome: 'unknown' })
    proxy.heal() // A slow request may have timed out before it reached the fault.
  })

  it("a 429 is retried after its Retry-After, unless that exceeds the call's timeout", async () => {
    const store = createStore()
    const request = makeRequest(uniqueKey())
    await store.acquire(request)
    const refusal = { code: 429, reason: 'TooManyRequests', retryAfterSeconds: 1 }

    proxy.injectFault({ verb: 'update', is: 'refuse', refusal })
    const startMs = performance.now()
    expect(await store.renew([request])).toMatchObject([{ is: 'renewed' }])
    expect(performance.now() - startMs).toBeGreaterThan(900) // A timer may fire a little early.

    proxy.injectFault({ verb: 'update', is: 'refuse', refusal: { ...refusal, retryAfterSeconds: 30 } })
    await expect(store.renew([request], { timeoutMs: 20_000 })).rejects.toThrow(/is busy: try again later/)
  })

  it('the docs show the same Role that these tests run with', () => {
    const docs = readFileSync(new URL('../../../../docs/stores/kubernetes.md', import.meta.url), 'utf8')
    expect(docs).toContain(kubernetesRole({ namespace }))
  })

  it('errors name a missing permission with the required Role, an invalid token and a missing namespace', async () => {
    const readOnlyAccount = await jobsNamespace.createAccount(['get'])
    const readOnlyStore = kubernetesStore(createOfficialClient(server, readOnlyAccount.token).api, { namespace })
    const error = await readOnlyStore.acquire(makeRequest(uniqueKey())).catch((thrown) => thrown)
    expect(error).toMatchObject({ code: 'STORE_ERROR', outcome: 'none' })
    expect(error.message).toContain('the permission to create leases is missing')
    expect(error.message).toContain(kubernetesRole({ namespace }))

    const invalidTokenStore = kubernetesStore(createOfficialClient(server, 'bad').api, { namespace })
    await expect(invalidTokenStore.inspect('a')).rejects.toThrow(/rejected the credentials/)

    const adminStore = kubernetesStore(createOfficialClient(server, server.adminToken).api, { namespace: 'nowhere' })
    await expect(adminStore.acquire(makeRequest('a'))).rejects.toThrow(/the namespace does not exist/)
  })

  /** Waits until a rule of the cluster rejects new Leases in a namespace, and returns the store's error. */
  function waitForCreateError({ name: namespace, token }: KubernetesNamespace): Promise<Error> {
    const store = kubernetesStore(createOfficialClient(server, token).api, { namespace })
    // A withdrawal creates the Lease, without the second that a first grant takes.
    return waitUntil('the rule to apply', () => store.withdraw(uniqueKey(), 'claim').catch((error) => error))
  }

  it('a namespace that is being deleted causes a permanent error that says so', async () => {
    const deletedNamespace = await server.namespace()
    await server.ask('DELETE', `/api/v1/namespaces/${deletedNamespace.name}`)

    const message = expect.stringContaining('the namespace is being deleted')
    expect(await waitForCreateError(deletedNamespace)).toMatchObject({ outcome: 'none', permanent: true, message })
  })

  it.each([
    { state: 'is used up', status: { hard: { [LEASE_COUNT]: '0' }, used: { [LEASE_COUNT]: '0' } }, permanent: true },
    { state: 'has not been counted yet', status: { hard: { [LEASE_COUNT]: '0' } }, permanent: false },
  ])('a quota that $state is reported as a quota, not as a missing permission', async ({ status, permanent }) => {
    const limitedNamespace = await server.namespace()
    const quotasPath = `/api/v1/namespaces/${limitedNamespace.name}/resourcequotas`
    const body = { metadata: { name: 'q' }, spec: { hard: status.hard } }
    await server.ask('POST', quotasPath, { body })
    // In a cluster, a controller writes the status.
    await server.ask('PUT', `${quotasPath}/q/status`, { body: { ...body, status } })

    const error = await waitForCreateError(limitedNamespace)

    expect(error).toMatchObject({ outcome: 'none', permanent, message: expect.stringMatching(/: a quota/) })
    expect(error.message).not.toMatch(/kind: Role/)
  })

  it.each(['Forbidden', 'Invalid'])('an admission policy that rejects as %s is named as the cause', async (reason) => {
    const guardedNamespace = await server.namespace()
    const path = '/apis/admissionregistration.k8s.io/v1'
    const metadata = { name: guardedNamespace.name }
    const matchConstraints = {
      namespaceSelector: { matchLabels: { 'kubernetes.io/metadata.name': guardedNamespace.name } },
      resourceRules: [{ apiGroups: ['*'], apiVersions: ['*'], operations: ['CREATE'], resources: ['leases'] }],
    }
    const policy = { matchConstraints, validations: [{ expression: 'false', reason }] }
    const binding = { policyName: guardedNamespace.name, validationActions: ['Deny'] }

    await server.ask('POST', `${path}/validatingadmissionpolicies`, { body: { metadata, spec: policy } })
    await server.ask('POST', `${path}/validatingadmissionpolicybindings`, { body: { metadata, spec: binding } })

    const message = expect.stringMatching(/quota or an admission rule/)
    expect(await waitForCreateError(guardedNamespace)).toMatchObject({ outcome: 'none', permanent: true, message })
  })

  it.each([
    'leases.coordination.k8s.io "a" is forbidden: exceeded quota: q, requested: count/leases.coordination.k8s.io=1',
    'admission webhook "w" denied the request: no leases here',
  ])('a 403 from a quota or an admission rule is not reported as a missing permission: %s', async (message) => {
    proxy.injectFault({ verb: 'create', is: 'refuse', refusal: { code: 403, reason: 'Forbidden', message } })

    const error = await createStore()
      .acquire(makeRequest(uniqueKey()))
      .catch((thrown) => thrown)

    expect(error).toMatchObject({ code: 'STORE_ERROR', outcome: 'none', permanent: true })
    expect(error.message).toContain(message)
    expect(error.message).toMatch(/quota or an admission rule/)
    expect(error.message).not.toMatch(/kind: Role/)
  })

  it.each([
    [500, 'unknown'],
    [503, 'unknown'],
    [422, 'none'],
    [413, 'none'],
  ])('a renewal that gets status %i fails with a StoreError whose outcome is %s', async (code, outcome) => {
    const store = createStore()
    const request = makeRequest(uniqueKey())
    await store.acquire(request)

    proxy.injectFault({ verb: 'update', is: 'refuse', times: 50, refusal: { code } })
    await expect(store.renew([request])).rejects.toMatchObject({ code: 'STORE_ERROR', outcome })
    proxy.heal()
  })

  it('concurrent renewals of one lease all succeed', async () => {
    const store = createStore()
    const request = makeRequest(uniqueKey())
    await store.acquire(request)

    const results = await Promise.all(Array.from({ length: 4 }, () => store.renew([request])))

    for (const result of results) expect(result).toMatchObject([{ is: 'renewed' }])
  })
})

describe('the watch', () => {
  /** Watches a new key through a store with a virtual clock, and counts the wake-ups. */
  async function startWatcher() {
    const clock = new VirtualClock()
    const key = uniqueKey()
    const store = kubernetesStore(client.api, { namespace, watch: client.watch, clock })
    const controller = new AbortController()
    const watcher = { clock, key, store, wakeUps: 0, stop: async () => {} }

    const counting = (async () => {
      for await (const _ of store.watch?.(key, { claim: 'claim', signal: controller.signal }) ?? []) watcher.wakeUps++
    })()
    watcher.stop = async () => {
      controller.abort()
      await counting
      await waitUntil('the watch to close', () => proxy.watches === 0)
    }

    await waitUntil('the watch and its initial wake-up', () => proxy.watches === 1 && watcher.wakeUps > 0)
    return watcher
  }

  const countWatchRequestsSince = (requestsBefore: number) =>
    proxy.requests.slice(requestsBefore).filter((request) => request === 'watch').length

  /** Advances the clock only until the store requests a new watch, because the server responds in real time. */
  const advanceUntilWatchReopens = (clock: VirtualClock, requestsBefore: number) =>
    waitUntil('a new watch', async () => {
      if (countWatchRequestsSince(requestsBefore) === 0) await clock.advance(500)
      return countWatchRequestsSince(requestsBefore) === 1 && proxy.watches === 1
    })

  it('a half-open watch is replaced at its deadline', async () => {
    const watcher = await startWatcher()
    const requestsBefore = proxy.requests.length
    proxy.dropsWatchEvents = true
    await jobsNamespace.createLease({ metadata: { name: watcher.key } })

    // Nothing reveals a half-open watch, so it stays until its deadline at 255 s. Without one it would stay forever.
    await watcher.clock.advance(254_000)
    expect(countWatchRequestsSince(requestsBefore)).toBe(0)
    expect(proxy.watches).toBe(1)

    proxy.dropsWatchEvents = false
    await advanceUntilWatchReopens(watcher.clock, requestsBefore)

    const wakeUpsBefore = watcher.wakeUps
    await jobsNamespace.deleteLease(watcher.key)
    await waitUntil('a wake-up', () => watcher.wakeUps > wakeUpsBefore)
    await watcher.stop()
  })

  it('a watch whose version is too old (410) restarts from the current state', async () => {
    const watcher = await startWatcher()
    const requestsBefore = proxy.requests.length

    proxy.expireWatches()
    await waitUntil('the watch to close', () => proxy.watches === 0)
    await advanceUntilWatchReopens(watcher.clock, requestsBefore)

    const wakeUpsBefore = watcher.wakeUps
    await jobsNamespace.createLease({ metadata: { name: watcher.key } })
    await waitUntil('a wake-up', () => watcher.wakeUps > wakeUpsBefore)
    await watcher.stop()
  })

  it('a forbidden watch is reported with the required Role, and the waiter acquires by polling', async () => {
    const accountWithoutWatch = await jobsNamespace.createAccount(['get', 'create', 'update'])
    const { api, watch } = createOfficialClient(server, accountWithoutWatch.token)
    const watchErrors: string[] = []
    const leases = createLeases({
      store: kubernetesStore(api, { namespace, watch }),
      onEvent: (event) => {
        if (event.type === 'watch-failed') watchErrors.push(String((event.cause as Error).message))
      },
    })
    const holderStore = createStore()
    const holderRequest = makeRequest(uniqueKey())
    await holderStore.acquire(holderRequest)

    const waiting = leases.acquire(holderRequest.key, { waitMs: 30_000 })
    await waitUntil('a watch-failed event', () => watchErrors.length > 0)
    expect(watchErrors[0]).toContain('the permission to watch leases is missing')
    expect(watchErrors[0]).toContain('kind: Role')

    await holderStore.release({ ...holderRequest, token: 0 })
    await (await waiting).release()
    await leases.close()
  })

  it('a watch that throws synchronously is reported like any failed watch', async () => {
    const watch: KubernetesWatch = {
      watch() {
        throw new Error('no such cluster')
      },
    }
    const store = kubernetesStore(client.api, { namespace, watch })

    // The second attempt shows that the first failure has not left the shared watch stuck.
    for (let attempt = 0; attempt < 2; attempt++) {
      const watching = (async () => {
        const { signal } = new AbortController()
        for await (const _ of store.watch?.(uniqueKey(), { claim: 'claim', signal }) ?? []);
      })()
      await expect(watching).rejects.toMatchObject({ code: 'STORE_ERROR', message: expect.stringMatching(/no such/) })
    }
    await store.close()
  })

  it('all waiters share one watch, which reopens after the server ends it and still wakes them', async () => {
    const holderStore = createStore()
    const holderRequests = [makeRequest(uniqueKey()), makeRequest(uniqueKey())]
    for (const request of holderRequests) await holderStore.acquire(request)
    const waiter = createLeases({ store: createStore(), ttlMs: 20_000 })
    const requestsBefore = proxy.requests.length
    const pollIntervalMs = 25_000
    const startMs = performance.now()
    const waits = holderRequests.map(({ key }) => waiter.acquire(key, { waitMs: 30_000, retry: () => pollIntervalMs }))
    await waitUntil('the watch to open', () => proxy.watches === 1)

    proxy.endWatches()
    await waitUntil('a new watch', () => countWatchRequestsSince(requestsBefore) === 2)
    for (const request of holderRequests) await holderStore.release({ ...request, token: 0 })

    const leases = await Promise.all(waits)
    expect(performance.now() - startMs).toBeLessThan(pollIntervalMs)
    expect(leases.every(({ held }) => held)).toBe(true)
    expect(proxy.requests.slice(requestsBefore).filter((request) => request === 'list')).toEqual([])

    for (const lease of leases) await lease.release()
    await waiter.close()
    await waitUntil('the watch to close', () => proxy.watches === 0)
  })
})
