// What is particular to leases in Kubernetes: sharing with client-go, answers of the API server, names, requests.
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
let jobs: KubernetesNamespace
let client: ReturnType<typeof createOfficialClient>
beforeAll(async () => {
  server = await KubernetesServer.start()
  proxy = await KubernetesProxy.start(server)
  jobs = await server.namespace(namespace)
  client = createOfficialClient(proxy, jobs.token)
})
afterAll(async () => {
  await proxy?.stop()
  await server?.stop()
})

const LEASE_COUNT = 'count/leases.coordination.k8s.io'

let keys = 0
const name = () => `k${++keys}`
const open = (): LeaseStore => kubernetesStore(client.api, { namespace, watch: client.watch })
const ask = (key: string, ttlMs = 60_000) => {
  const claim = systemRandom.claim()
  return { key, claim, holder: 'pod', ttlMs }
}
const leaseAt = (key: string) => jobs.readLease(toLeaseName(key))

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

describe('types', () => {
  it('the classes of client-node fit', () => {
    expectTypeOf<CoordinationV1Api>().toExtend<KubernetesLeases>()
    expectTypeOf<Watch>().toExtend<KubernetesWatch>()
    expectTypeOf<Watch>().not.toExtend<KubernetesLeases>()
  })

  it('an invalid API object or namespace is refused', () => {
    expect(() => kubernetesStore({} as never, { namespace: 'a' })).toThrow(/^api must be a CoordinationV1Api/)
    expect(() => kubernetesStore(client.api, { namespace: 'A_b' })).toThrow(/^namespace must be a namespace name/)
    for (const namespace of [undefined, '', 'A_b', 'a\nb'])
      expect(() => kubernetesRole({ namespace } as never)).toThrow(/^namespace must be a namespace name/)
    expect(() => kubernetesRole({ namespace: 'a', name: 'b\nc' })).toThrow(/^name must be a Role name/)
  })
})

describe.concurrent('a Lease shared with client-go', () => {
  it('is not taken from an elector that renews, and is when it stops; the elector is kept out likewise', async () => {
    const [key, store] = [name(), open()]
    const elector = new Elector(client.api, key, { namespace, identity: 'host_1234', seconds: 3 })
    expect(await elector.tryAcquireOrRenew()).toBe(true)
    const mine = ask(key, 3_000)
    const untilMs = performance.now() + 6_500
    await waitUntil('two ttls and more', async () => {
      expect(await store.acquire(mine)).toMatchObject({ is: 'held', holder: 'host' })
      expect(await elector.tryAcquireOrRenew()).toBe(true)
      return performance.now() > untilMs
    })
    const granted = await waitUntil('the elector is dead', async () => {
      const answer = await store.acquire(mine)
      return answer.is === 'granted' ? answer : undefined
    })
    const untilRenewedMs = performance.now() + 6_500
    await waitUntil('two ttls and more', async () => {
      expect(await store.renew([mine])).toMatchObject([{ is: 'renewed' }])
      expect(await elector.tryAcquireOrRenew()).toBe(false)
      return performance.now() > untilRenewedMs
    })
    await store.revoke(key) // the mark stays behind in the annotation, and says nothing of the next
    await waitUntil('the elector leads', () => elector.tryAcquireOrRenew())
    expect(await store.renew([mine])).toMatchObject([{ is: 'lost' }])
    expect(await store.inspect(key)).toMatchObject({ state: 'held', revoked: false, holder: 'host' })
    await elector.release()
    const next = await store.acquire(ask(key))
    expect((next as { token: number }).token).toBeGreaterThan(granted.token)
  })

  it('that client-go has made itself is shown, and freed by force, as any other', async () => {
    const [key, store] = [name(), open()]
    const elector = new Elector(client.api, key, { namespace, identity: 'host_1234', seconds: 60 })
    expect(await elector.tryAcquireOrRenew()).toBe(true)
    const held = { key, state: 'held', holder: 'host', changes: 1 }
    expect(await store.inspect(key)).toMatchObject(held)
    expect(await store.revoke(key, { force: true })).toMatchObject(held)
    expect(await store.revoke(key, { force: true })).toBeNull()
    expect((await leaseAt(key))?.spec?.holderIdentity).toBe('')
    expect(await store.acquire(ask(key))).toMatchObject({ is: 'granted' })
    expect(await elector.tryAcquireOrRenew()).toBe(false)
    expect(await store.inspect(key)).toMatchObject({ state: 'held', holder: 'pod', changes: 1 })
  })
})

describe.concurrent('the object', () => {
  it('a Lease names its holder, counts every grant, and keeps its spec when other clients write', async () => {
    const [key, store] = [name(), open()]
    const first = ask(key)
    const granted = await store.acquire(first)
    const { spec, metadata } = (await leaseAt(key)) ?? {}
    expect(spec).toMatchObject({
      holderIdentity: `pod_${first.claim}`,
      leaseDurationSeconds: 60,
      leaseTransitions: 1,
    })
    expect(granted).toMatchObject({ token: (Date.parse(String(metadata?.creationTimestamp)) / 1_000) * 2 ** 21 + 1 })
    const other = open()
    await other.withdraw(key, systemRandom.claim())
    await other.revoke(key)
    expect((await leaseAt(key))?.spec).toEqual(spec)
    await store.release({ ...first, token: 0 })
    await store.acquire(ask(key))
    expect((await leaseAt(key))?.spec).toMatchObject({ leaseTransitions: 2 })
  })

  it('each renewal changes renewTime and nothing else of spec, and is one PUT (at rest no GET, no list)', async () => {
    const [key, store] = [name(), open()]
    const mine = ask(key)
    await store.acquire(mine)
    const before = (await leaseAt(key))?.spec
    const from = proxy.requests.length
    for (let i = 0; i < 5; i++) await store.renew([mine])
    expect(proxy.requests.slice(from).filter((one) => one.endsWith(` ${key}`))).toEqual(Array(5).fill(`update ${key}`))
    const { renewTime, ...rest } = (await leaseAt(key))?.spec ?? {}
    expect({ ...rest, renewTime: before?.renewTime }).toEqual(before)
    expect(String(renewTime) > String(before?.renewTime)).toBe(true)
  })

  it('a renewal does not recreate a deleted Lease, and tokens keep rising', async () => {
    const [key, store] = [name(), open()]
    const mine = ask(key)
    const first = await store.acquire(mine)
    await jobs.deleteLease(key)
    expect(await store.renew([mine])).toMatchObject([{ is: 'lost' }])
    expect(await leaseAt(key)).toBeUndefined()
    const second = await store.acquire(ask(key))
    expect((second as { token: number }).token).toBeGreaterThan((first as { token: number }).token)
    // Naive: a PUT without the uid makes it anew, held by the one that had lost it.
    const lease = await client.api.readNamespacedLease({ name: key, namespace })
    await jobs.deleteLease(key)
    const { uid: _, ...metadata } = lease.metadata ?? {}
    await client.api.replaceNamespacedLease({ name: key, namespace, body: { ...lease, metadata } as never })
    expect(await leaseAt(key)).toBeDefined()
  })

  /** As after so many grants. */
  async function setTransitions(key: string, leaseTransitions: number) {
    const at = { name: key, namespace }
    const lease = await client.api.readNamespacedLease(at)
    await client.api.replaceNamespacedLease({ ...at, body: { ...lease, spec: { ...lease.spec, leaseTransitions } } })
  }

  it('tokens keep rising when leaseTransitions is used up, twice over', async () => {
    const [key, store] = [name(), open()]
    let last = 0
    for (const transitions of [0, 2 ** 21 - 2, 2 ** 21 - 1, 2 ** 21, 2 ** 31 - 2, 0, 0, 2 ** 31 - 1, 0]) {
      if (transitions > 0) await setTransitions(key, transitions)
      const mine = ask(key)
      const answer = await store.acquire(mine)
      expect(answer).toMatchObject({ is: 'granted' })
      expect(answer.token).toBeGreaterThan(last)
      last = answer.token
      await store.release({ ...mine, token: 0 })
    }
    expect((await leaseAt(key))?.spec?.leaseTransitions).toBe(2 ** 21 + 1)
  })

  it('a lease of ten years is replaced at the end of the counter, and withdrawn claims stay refused', async () => {
    const key = name()
    const request = (claim: string) => ({ ...ask(key, 3_650 * 86_400_000), claim, meta: claim })
    await open().acquire(request('a'))
    await open().withdraw(key, 'withdrawn')
    await setTransitions(key, 2 ** 31 - 1)
    const token = ((await open().inspect(key))?.token ?? 0) + 1
    expect(await open().acquire({ ...request('b'), replaces: 'a' })).toMatchObject({ is: 'granted', token })
    expect(await open().acquire({ ...request('c'), replaces: 'a' })).toMatchObject({ is: 'held' })
    expect(await open().acquire(request('withdrawn'))).toMatchObject({ because: 'ended' })
    await open().renew([request('b')])
    expect(await open().inspect(key)).toMatchObject({ state: 'held', meta: 'b', token, changes: 2 ** 31 })
  })

  it('a carried count that is no number is refused', () => {
    const metadata = { name: 'k', annotations: { 'holdfast/carried-transitions': 'many' } }
    expect(() => parseLease('k', { metadata })).toThrow(/is not a count/)
  })

  it('a Lease that is recreated after 1,000 grants a second continues with a bigger token', () => {
    const tokenOf = (createdS: number, leaseTransitions: number) =>
      parseLease('k', {
        metadata: { name: 'k', creationTimestamp: new Date(1_000 * createdS) },
        spec: { leaseTransitions },
      }).record.token
    for (const seconds of [1, 60, 3_600, 2_000_000])
      expect(tokenOf(1.8e9 + seconds, 1)).toBeGreaterThan(tokenOf(1.8e9, 1_000 * seconds))
    expect(Number.isSafeInteger(tokenOf(3.6e9, 2 ** 31 - 1))).toBe(true)
  })

  it.each(['no JSON', 'null', '"text"', '{"ended":5}', '{"ended":[null]}'])(
    'an annotation that was edited to %s gives an error',
    async (record) => {
      const [key, store] = [name(), open()]
      await jobs.createLease({ metadata: { name: key, annotations: { 'holdfast/record': record } } })
      await expectPermanentError(store, key, /remove the annotation/)
    },
  )

  it('a new Lease is granted at the first try, for its whole ttl', async () => {
    const ttlMs = 10_000 // shorter ones, whose calls have less time: first-grant.test.ts
    const leases = createLeases({ store: open(), ttlMs })
    const startMs = performance.now()
    const lease = await leases.tryAcquire(name())
    // Counted from when the first request was sent, a second of it would be gone.
    expect((lease?.remainingMs ?? 0) + performance.now() - startMs).toBeGreaterThan(0.9 * ttlMs + 900)
    await lease?.release()
    await leases.close()
  })

  it('a new Lease goes to one of two concurrent clients', async () => {
    const key = name()
    const clients = [1, 2, 3].map(() => createLeases({ store: open(), callTimeoutMs: 10_000, waitMs: 0 }))
    const leases = await Promise.all(clients.map((client) => client.tryAcquire(key)))
    expect(leases.filter((lease) => lease !== null)).toHaveLength(1)
    await Promise.all(leases.map((lease) => lease?.release()))
    await Promise.all(clients.map((client) => client.close()))
  })

  it('a ttl is rounded up to whole seconds, never down', async () => {
    const [key, store] = [name(), open()]
    expect(await store.acquire(ask(key, 1_001))).toMatchObject({ is: 'granted', ttlMs: 2_000 })
    expect((await leaseAt(key))?.spec?.leaseDurationSeconds).toBe(2)
  })
})

describe.concurrent('names', () => {
  const long = 'Ä'.repeat(200)
  it.each(['my-controller', 'a.b', 'A', 'a b', 'user:42', '-', 'holdfast-k-x', 'é', '🙂', 'x'.repeat(253)])(
    '%s comes back',
    (key) => {
      expect(toLeaseName(key)).toMatch(/^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$/)
      expect(toLeaseName(key).length).toBeLessThanOrEqual(253)
      expect(fromLeaseName(toLeaseName(key))).toBe(key)
    },
  )

  it('a long one goes by its digest, comes back from the annotation, and another there is an error', async () => {
    const store = open()
    await store.acquire(ask(long))
    expect((await store.inspect(long))?.key).toBe(long)
    const found: string[] = []
    for await (const record of store.list({ prefix: 'Ä' })) found.push(record.key)
    expect(found).toEqual([long])
    const lease = await client.api.readNamespacedLease({ name: toLeaseName(long), namespace })
    const metadata = { ...lease.metadata, annotations: { ...lease.metadata?.annotations, 'holdfast/key': 'other' } }
    await client.api.replaceNamespacedLease({
      name: toLeaseName(long),
      namespace,
      body: { ...lease, metadata },
    })
    await expect(store.inspect(long)).rejects.toThrow(/belongs to another key/)
    await expectPermanentError(store, long, /rename the key/)
  })

  it('times have six digits', () => {
    for (const us of [0, 951_782_400_000_000, 1_709_164_800_000_001, 1_735_689_599_999_999, 4_107_542_400_123_456]) {
      expect(fromMicroTime(toMicroTime(us))).toBe(us)
      expect(toMicroTime(us).slice(0, 19)).toBe(new Date(us / 1e3).toISOString().slice(0, 19))
    }
  })
})

it('a Lease whose times a client gives as Dates, and its watch as text, has not been renewed in between', () => {
  const [acquireTime, renewTime] = ['2026-01-01T00:00:00.123456Z', '2026-01-01T00:00:10.999999Z']
  const beatOf = (spec: object) =>
    parseLease('k', { metadata: { name: 'k', creationTimestamp: new Date(0) }, spec }).beat
  const text = beatOf({ acquireTime, renewTime })
  expect(beatOf({ acquireTime: new Date(acquireTime), renewTime: new Date(renewTime) })).toBe(text)
  expect(beatOf({ acquireTime, renewTime: '2026-01-01T00:00:11.999999Z' })).not.toBe(text)
})

describe('answers of the API server', () => {
  it('a write that timed out is read back and granted if applied; a late write is harmless', async () => {
    const [key, store] = [name(), open()]
    const mine = ask(key)
    proxy.injectFault({ verb: 'create', is: 'applied' })
    expect(await store.acquire(mine)).toMatchObject({ is: 'granted' })
    proxy.injectFault({ verb: 'update', is: 'applied' })
    expect(await store.renew([mine])).toMatchObject([{ is: 'renewed' }])
    proxy.injectFault({ verb: 'update', is: 'late' })
    expect(await store.renew([mine])).toMatchObject([{ is: 'renewed' }])
    await expect(proxy.delayedRequests.shift()?.()).rejects.toThrow(/has been modified/)
    proxy.injectFault({ verb: 'update', is: 'lost' })
    expect(await store.renew([mine])).toMatchObject([{ is: 'renewed' }])
    expect((await leaseAt(key))?.spec).toMatchObject({ leaseTransitions: 1 })
  })

  it('that never come are given up in time, with outcome unknown', async () => {
    const [key, store] = [name(), open()]
    const mine = ask(key)
    await store.acquire(mine)
    proxy.injectFault({ verb: 'update', is: 'hang' })
    await expect(store.renew([mine], { timeoutMs: 300 })).rejects.toMatchObject({ outcome: 'unknown' })
    proxy.heal() // A slow request may have been given up before it reached the fault.
  })

  it('429 is asked again after the time that the server names', async () => {
    const [key, store] = [name(), open()]
    const mine = ask(key)
    await store.acquire(mine)
    const refusal = { code: 429, reason: 'TooManyRequests', retryAfterSeconds: 1 }
    proxy.injectFault({ verb: 'update', is: 'refuse', refusal })
    expect(await store.renew([mine])).toMatchObject([{ is: 'renewed' }])
    proxy.injectFault({ verb: 'update', is: 'refuse', refusal: { ...refusal, retryAfterSeconds: 30 } })
    await expect(store.renew([mine], { timeoutMs: 20_000 })).rejects.toThrow(/is busy: try again later/)
  })

  it('the Role of the docs is the one that these tests run with', () => {
    const docs = readFileSync(new URL('../../../../docs/stores/kubernetes.md', import.meta.url), 'utf8')
    expect(docs).toContain(kubernetesRole({ namespace }))
  })

  it('a missing right is named, with the Role that is needed', async () => {
    const reader = await jobs.createAccount(['get'])
    const store = kubernetesStore(createOfficialClient(server, reader.token).api, { namespace })
    const error = await store.acquire(ask(name())).catch((thrown) => thrown)
    expect(error).toMatchObject({ code: 'STORE_ERROR', outcome: 'none' })
    expect(error.message).toContain('the permission to create leases is missing')
    expect(error.message).toContain(kubernetesRole({ namespace }))
    await expect(kubernetesStore(createOfficialClient(server, 'bad').api, { namespace }).inspect('a')).rejects.toThrow(
      /rejected the credentials/,
    )
    await expect(
      kubernetesStore(createOfficialClient(server, server.adminToken).api, { namespace: 'nowhere' }).acquire(ask('a')),
    ).rejects.toThrow(/the namespace does not exist/)
  })

  /** Waits until a rule of the cluster refuses new Leases in a namespace, and returns the store's error. */
  function refusalIn({ name: namespace, token }: KubernetesNamespace): Promise<Error> {
    const store = kubernetesStore(createOfficialClient(server, token).api, { namespace })
    // A withdrawal creates the Lease, without the second that a first grant takes.
    return waitUntil('the rule applies', () => store.withdraw(name(), 'claim').catch((error) => error))
  }

  it('a namespace that is being deleted is reported as such', async () => {
    const doomed = await server.namespace()
    await server.ask('DELETE', `/api/v1/namespaces/${doomed.name}`)
    const message = expect.stringContaining('the namespace is being deleted')
    expect(await refusalIn(doomed)).toMatchObject({ outcome: 'none', permanent: true, message })
  })

  it.each([
    { state: 'is used up', status: { hard: { [LEASE_COUNT]: '0' }, used: { [LEASE_COUNT]: '0' } }, permanent: true },
    { state: 'has not been counted yet', status: { hard: { [LEASE_COUNT]: '0' } }, permanent: false },
  ])('a quota that $state is reported as a quota, not as a missing right', async ({ status, permanent }) => {
    const limited = await server.namespace()
    const quotas = `/api/v1/namespaces/${limited.name}/resourcequotas`
    const body = { metadata: { name: 'q' }, spec: { hard: status.hard } }
    await server.ask('POST', quotas, { body })
    await server.ask('PUT', `${quotas}/q/status`, { body: { ...body, status } }) // In a cluster, a controller does this.
    const error = await refusalIn(limited)
    expect(error).toMatchObject({ outcome: 'none', permanent, message: expect.stringMatching(/: a quota/) })
    expect(error.message).not.toMatch(/kind: Role/)
  })

  it.each(['Forbidden', 'Invalid'])('an admission policy that refuses as %s is named as the cause', async (reason) => {
    const guarded = await server.namespace()
    const [path, metadata] = ['/apis/admissionregistration.k8s.io/v1', { name: guarded.name }]
    const matchConstraints = {
      namespaceSelector: { matchLabels: { 'kubernetes.io/metadata.name': guarded.name } },
      resourceRules: [{ apiGroups: ['*'], apiVersions: ['*'], operations: ['CREATE'], resources: ['leases'] }],
    }
    const policy = { matchConstraints, validations: [{ expression: 'false', reason }] }
    const binding = { policyName: guarded.name, validationActions: ['Deny'] }
    await server.ask('POST', `${path}/validatingadmissionpolicies`, { body: { metadata, spec: policy } })
    await server.ask('POST', `${path}/validatingadmissionpolicybindings`, { body: { metadata, spec: binding } })
    const message = expect.stringMatching(/quota or an admission rule/)
    expect(await refusalIn(guarded)).toMatchObject({ outcome: 'none', permanent: true, message })
  })

  it.each([
    'leases.coordination.k8s.io "a" is forbidden: exceeded quota: q, requested: count/leases.coordination.k8s.io=1',
    'admission webhook "w" denied the request: no leases here',
  ])('what a quota or an admission rule forbids is no missing right: %s', async (message) => {
    proxy.injectFault({ verb: 'create', is: 'refuse', refusal: { code: 403, reason: 'Forbidden', message } })
    const error = await open()
      .acquire(ask(name()))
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
  ])('%i of a write is a StoreError with outcome %s, never "held"', async (code, outcome) => {
    const [key, store] = [name(), open()]
    const mine = ask(key)
    await store.acquire(mine)
    proxy.injectFault({ verb: 'update', is: 'refuse', times: 50, refusal: { code } })
    await expect(store.renew([mine])).rejects.toMatchObject({ code: 'STORE_ERROR', outcome })
    proxy.heal()
  })

  it('renewals that overlap are no loss', async () => {
    const [key, store] = [name(), open()]
    const mine = ask(key)
    await store.acquire(mine)
    const all = await Promise.all(Array.from({ length: 4 }, () => store.renew([mine])))
    for (const one of all) expect(one).toMatchObject([{ is: 'renewed' }])
  })
})

describe('the watch', () => {
  /** A watch of one key by a store whose clock is moved by hand. */
  async function watched() {
    const [clock, key] = [new VirtualClock(), name()]
    const store = kubernetesStore(client.api, { namespace, watch: client.watch, clock })
    const stop = new AbortController()
    const watching = { clock, key, store, wakeUps: 0, stop: async () => {} }
    const looking = (async () => {
      for await (const _ of store.watch?.(key, { claim: 'claim', signal: stop.signal }) ?? []) watching.wakeUps++
    })()
    watching.stop = async () => {
      stop.abort()
      await looking
      await waitUntil('no watch', () => proxy.watches === 0)
    }
    await waitUntil('the watch, and the look at its beginning', () => proxy.watches === 1 && watching.wakeUps > 0)
    return watching
  }
  const begun = (from: number) => proxy.requests.slice(from).filter((one) => one === 'watch').length
  /**
   * Moves the clock until another watch is asked for, and no further: what it then asks for is answered in real time.
   */
  const again = (clock: VirtualClock, from: number) =>
    waitUntil('another watch', async () => {
      if (begun(from) === 0) await clock.advance(500)
      return begun(from) === 1 && proxy.watches === 1
    })

  it('a half-open watch is replaced at its deadline', async () => {
    const watching = await watched()
    const from = proxy.requests.length
    proxy.dropsWatchEvents = true
    await jobs.createLease({ metadata: { name: watching.key } })
    await watching.clock.advance(254_000)
    expect([begun(from), proxy.watches]).toEqual([0, 1]) // a naive one waits for ever
    proxy.dropsWatchEvents = false
    await again(watching.clock, from)
    const before = watching.wakeUps
    await jobs.deleteLease(watching.key)
    await waitUntil('a wake-up', () => watching.wakeUps > before)
    await watching.stop()
  })

  it('a watch whose version is too old (410) restarts from the current state', async () => {
    const watching = await watched()
    const from = proxy.requests.length
    proxy.expireWatches()
    await waitUntil('its end', () => proxy.watches === 0)
    await again(watching.clock, from)
    const before = watching.wakeUps
    await jobs.createLease({ metadata: { name: watching.key } })
    await waitUntil('a wake-up', () => watching.wakeUps > before)
    await watching.stop()
  })

  it('a forbidden watch is reported with the Role, and the waiter polls', async () => {
    const blind = await jobs.createAccount(['get', 'create', 'update'])
    const { api, watch } = createOfficialClient(server, blind.token)
    const reported: string[] = []
    const leases = createLeases({
      store: kubernetesStore(api, { namespace, watch }),
      onEvent: (event) => {
        if (event.type === 'watch-failed') reported.push(String((event.cause as Error).message))
      },
    })
    const [store, holder] = [open(), ask(name())]
    await store.acquire(holder)
    const waiting = leases.acquire(holder.key, { waitMs: 30_000 })
    await waitUntil('the report', () => reported.length > 0)
    expect(reported[0]).toContain('the permission to watch leases is missing')
    expect(reported[0]).toContain('kind: Role')
    await store.release({ ...holder, token: 0 })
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
    for (let i = 0; i < 2; i++) {
      const looking = (async () => {
        const { signal } = new AbortController()
        for await (const _ of store.watch?.(name(), { claim: 'claim', signal }) ?? []);
      })()
      await expect(looking).rejects.toMatchObject({ code: 'STORE_ERROR', message: expect.stringMatching(/no such/) })
    }
    await store.close()
  })

  it('all waiters share one watch, which restarts when it ends and wakes them', async () => {
    const store = open()
    const [a, b] = [ask(name()), ask(name())]
    await store.acquire(a)
    await store.acquire(b)
    const waiting = createLeases({ store: open(), ttlMs: 20_000 })
    const from = proxy.requests.length
    const got = [a.key, b.key].map((key) => waiting.acquire(key, { waitMs: 30_000 }))
    await waitUntil('the watch', () => proxy.watches === 1)
    proxy.endWatches()
    await waitUntil('another watch', () => proxy.requests.slice(from).filter((one) => one === 'watch').length === 2)
    await store.release({ ...a, token: 0 })
    await store.release({ ...b, token: 0 })
    const leases = await Promise.all(got)
    expect(leases.every(({ held }) => held)).toBe(true)
    expect(proxy.requests.slice(from).filter((one) => one === 'list')).toEqual([])
    for (const lease of leases) await lease.release()
    await waiting.close()
    await waitUntil('no watch', () => proxy.watches === 0)
  })
})
