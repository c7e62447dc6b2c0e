// Common faults of Kubernetes electors. Holdfast passes each test, and a naive elector fails it.
import { afterAll, beforeAll, expect, it, vi } from 'vitest'
import { createLeases, type LeaseEvent, type Leases } from '../../../../src/index.js'
import { kubernetesStore } from '../../../../src/stores/kubernetes/index.js'
import { KubernetesServer } from '../../../servers/kubernetes.js'
import { type KubernetesNamespace, ROLE_VERBS } from '../../../servers/kubernetes-namespace.js'
import { KubernetesProxy } from '../../../servers/kubernetes-proxy.js'
import { waitUntil } from '../../../servers/waiting.js'
import { type MountedServiceAccount, mountServiceAccount } from '../harness.js'
import { NaiveElector } from './naive.js'

// With more at once, a busy machine lets a lease expire between two steps of a test.
vi.setConfig({ maxConcurrency: 5 })

/** For tests that look at requests or failures, to which a timeout would add. */
const PATIENT_MS = 30_000

let server: KubernetesServer
beforeAll(async () => {
  server = await KubernetesServer.start()
})
afterAll(() => server?.stop())

/** Each test has its own proxy and namespace, so that injected faults stay within the test. */
class Stage {
  readonly proxy: KubernetesProxy
  readonly namespace: KubernetesNamespace
  readonly #mounted: MountedServiceAccount[] = []
  readonly #clients: Leases[] = []

  constructor(proxy: KubernetesProxy, namespace: KubernetesNamespace) {
    this.proxy = proxy
    this.namespace = namespace
  }

  /** A pod, and clients in it. */
  readonly pod = ({ token }: { token: string } = this.namespace) => {
    const mounted = mountServiceAccount(this.proxy, { name: this.namespace.name, token })
    this.#mounted.push(mounted)
    const events: LeaseEvent[] = []
    const client = (options: Partial<Parameters<typeof createLeases>[0]> = {}) => {
      const store = kubernetesStore(mounted.api, { namespace: this.namespace.name })
      const made = createLeases({
        store,
        ttlMs: 600_000,
        waitMs: 30_000,
        onEvent: (event) => events.push(event),
        ...options,
      })
      this.#clients.push(made)
      return made
    }
    return { api: mounted.api, token, client, events }
  }

  readonly spec = async (key: string) => (await this.namespace.readLease(key))?.spec

  async end(): Promise<void> {
    this.proxy.heal()
    await Promise.all(this.#clients.map((client) => client.close({ drainMs: 0 }).catch(() => {})))
    for (const mounted of this.#mounted) mounted.remove()
    await this.proxy.stop()
  }
}

const on = (story: (stage: Stage) => Promise<void>) => async () => {
  const stage = new Stage(await KubernetesProxy.start(server), await server.namespace())
  try {
    await story(stage)
  } finally {
    await stage.end()
  }
}

let count = 0
const fresh = () => `case-${++count}`

it.concurrent(
  'a ttl in ms is rounded up to whole seconds, or refused below one; rounding down admits two holders',
  on(async ({ pod, spec }) => {
    const { client, api } = pod()
    for (const ttlMs of [30_001, 30_500]) {
      const key = fresh()
      const lease = await client({ ttlMs }).acquire(key)
      expect((await spec(key))?.leaseDurationSeconds).toBe(31)
      expect(lease.remainingMs).toBeLessThanOrEqual(ttlMs)
      await lease.release()
    }
    for (const ttlMs of [200, 500, 999])
      await expect(client().acquire(fresh(), { ttlMs })).rejects.toThrow(
        /^ttlMs must be at least 1000 on the kubernetes/,
      )
    const key = fresh()
    await new NaiveElector(api, key, 'naive', { ttlMs: 1_500 }).tryAcquireOrRenew()
    expect((await spec(key))?.leaseDurationSeconds).toBe(1) // and half a second of two holders
  }),
)

it.concurrent(
  'renewals that take longer than their interval never overlap: no conflict, no loss',
  on(async ({ proxy, pod }) => {
    const key = fresh()
    const { client, events, api } = pod()
    const lease = await client({ renewEveryMs: 100, callTimeoutMs: PATIENT_MS }).acquire(key)
    proxy.injectFault({ verb: 'update', is: 'slow', ms: 350, times: 8 })
    await Promise.all([lease.renew(), lease.renew()])
    await waitUntil('renewals', () => events.filter(({ type }) => type === 'renewed').length >= 5)
    expect(events.filter(({ type }) => type === 'lost' || type === 'renewal-failed')).toEqual([])
    expect(lease.held).toBe(true)
    await lease.release()
    proxy.heal()

    const naive = new NaiveElector(api, fresh(), 'naive', { onError: 'step down' })
    await naive.tryAcquireOrRenew()
    proxy.injectFault({ verb: 'update', is: 'slow', ms: 350, times: 2 })
    await Promise.all([naive.tryAcquireOrRenew(), naive.tryAcquireOrRenew()]) // an interval that does not wait
    expect(naive.losses).toBe(1) // against itself
  }),
)

it.concurrent(
  'a server that fails is reported as an error, never as "held", and is asked ever more slowly',
  on(async ({ proxy, pod }) => {
    const key = fresh()
    const { client, api } = pod()
    const holder = await client().acquire(key)
    await holder.release()
    proxy.injectFault({ verb: 'get', is: 'refuse', refusal: { code: 503 }, times: 10_000 })
    proxy.injectFault({ verb: 'update', is: 'refuse', refusal: { code: 503 }, times: 10_000 })
    const from = proxy.requests.length
    const waits = Array.from({ length: 5 }, () =>
      pod()
        .client()
        .acquire(key, { waitMs: 3_000 })
        .catch((error) => error),
    )
    for (const error of await Promise.all(waits)) expect(error).toMatchObject({ code: 'STORE_ERROR' })
    expect((proxy.requests.length - from) / waits.length).toBeLessThan(40)

    const before = proxy.requests.length
    const naive = new NaiveElector(api, key, 'naive')
    for (let turn = 0; turn < 20; turn++) await naive.tryAcquireOrRenew()
    expect(proxy.requests.length - before).toBeGreaterThanOrEqual(20) // as often as it is called, without backoff
  }),
)

it.concurrent(
  'a stale cached read cannot grant a lease',
  on(async ({ proxy, pod, namespace, spec }) => {
    const key = fresh()
    const [first, second] = [pod(), pod()]
    const lease = await first.client().acquire(key)
    const cached = await namespace.readLease(key)
    proxy.staleLease = cached
    await lease.release()
    const next = await second.client().acquire(key)
    await expect(first.client().acquire(key, { waitMs: 0 })).rejects.toMatchObject({ code: 'LEASE_HELD' })
    expect(next.held).toBe(true)
    // The naive elector trusts a cached read.
    expect(cached?.spec?.holderIdentity).not.toBe((await spec(key))?.holderIdentity)
    const path = `/apis/coordination.k8s.io/v1/namespaces/${namespace.name}/leases/${key}?resourceVersion=0`
    const stale = (await first.api.ask('GET', path)) as typeof cached
    expect(stale?.spec?.holderIdentity).toBe(cached?.spec?.holderIdentity)
  }),
)

it.concurrent(
  'a leader whose calls all fail stops before another starts, and follows when it is healed',
  on(async ({ proxy, pod, namespace }) => {
    const key = fresh()
    const [first, second] = [pod(await namespace.createAccount()), pod()]
    const lease = await first.client({ ttlMs: 4_000 }).acquire(key)
    const order: string[] = []
    lease.signal.addEventListener('abort', () => order.push('first stopped'))
    proxy.revokedTokens.add(first.token)
    const waiting = second.client().acquire(key, { waitMs: 20_000 })
    await waiting.then(() => order.push('second leads'))
    expect(order).toEqual(['first stopped', 'second leads'])
    expect(lease.signal.reason).toMatchObject({ code: 'LEASE_LOST', reason: 'deadline' })
    proxy.revokedTokens.clear()
    await expect(first.client().acquire(key, { waitMs: 0 })).rejects.toMatchObject({ code: 'LEASE_HELD' })
    expect([lease.held, (await waiting).held]).toEqual([false, true])

    const other = fresh()
    const naive = new NaiveElector(first.api, other, 'naive', { ttlMs: 1_000 })
    await naive.tryAcquireOrRenew()
    proxy.revokedTokens.add(first.token)
    const taken = await second.client().acquire(other, { waitMs: 20_000 })
    await naive.tryAcquireOrRenew()
    expect([naive.isLeader, taken.held]).toEqual([true, true]) // for ever
  }),
)

it.concurrent(
  'an outage that is shorter than the deadline is survived, whatever the server says meanwhile',
  on(async ({ proxy, pod }) => {
    const key = fresh()
    const { client, events, api } = pod()
    // The pause that the 429 asks for exceeds the timeout, so one renewal fails.
    const lease = await client({ renewEveryMs: 500, callTimeoutMs: 3_000 }).acquire(key)
    const naive = new NaiveElector(api, fresh(), 'naive', { onError: 'step down' })
    await naive.tryAcquireOrRenew()

    proxy.injectFault({ verb: 'update', is: 'refuse', refusal: { code: 503 }, times: 4 })
    proxy.injectFault({
      verb: 'update',
      is: 'refuse',
      refusal: { code: 429, reason: 'TooManyRequests', retryAfterSeconds: 3 },
      times: 1,
    })
    proxy.injectFault({ verb: 'update', is: 'applied', times: 1 })
    await waitUntil('all of it has been said', () => events.some(({ type }) => type === 'renewal-failed'))
    const failed = events.length
    await waitUntil('it is renewed', () => events.slice(failed).some(({ type }) => type === 'renewed'))
    await proxy.restart() // connections are refused, and there again
    const restarted = events.length
    await waitUntil('it is renewed', () => events.slice(restarted).some(({ type }) => type === 'renewed'))
    expect([lease.held, events.filter(({ type }) => type === 'lost')]).toEqual([true, []])
    await lease.release()

    expect(naive.isLeader).toBe(true)
    proxy.injectFault({ verb: 'update', is: 'refuse', refusal: { code: 503 } })
    await naive.tryAcquireOrRenew()
    expect(naive.isLeader).toBe(false)
  }),
)

it.concurrent(
  'an update that was applied and answered with a timeout is read back: the same holder, the same token',
  on(async ({ proxy, pod }) => {
    const key = fresh()
    const { client, api } = pod()
    const lease = await client().acquire(key)
    proxy.injectFault({ verb: 'update', is: 'applied' })
    await lease.renew()
    proxy.injectFault({ verb: 'update', is: 'late' })
    await lease.renew()
    await expect(proxy.delayedRequests.shift()?.()).rejects.toThrow(/has been modified/)
    expect(lease.held).toBe(true)
    await lease.release()

    const naive = new NaiveElector(api, fresh(), 'naive', { onError: 'step down' })
    await naive.tryAcquireOrRenew()
    proxy.injectFault({ verb: 'update', is: 'applied' })
    expect(await naive.tryAcquireOrRenew()).toBe(false) // although the Lease names it
  }),
)

it.concurrent(
  'a rule that leaves no time for a second try is refused at the start',
  on(async ({ pod }) => {
    const { client } = pod()
    await expect(client().acquire(fresh(), { ttlMs: 15_000, renewEveryMs: 15_000 })).rejects.toThrow(
      /renewEveryMs \(15000\) \+ callTimeoutMs \(1875\) must be below ttlMs - marginMs/,
    )
  }),
)

// 401 and 403 may pass, and end a wait later: auth-failures.test.ts
const PERMANENT: readonly [code: number, reason: string, says: RegExp][] = [
  [413, 'RequestEntityTooLarge', /the Lease is too large/],
  [422, 'Invalid', /rejected the Lease as invalid/],
]
it.concurrent.each(PERMANENT)(
  '%i ends a wait at once, with what is wrong; the naive one stands by in silence',
  (code, reason, says) =>
    on(async ({ proxy, pod }) => {
      const key = fresh()
      const { client, api } = pod()
      const lease = await client().acquire(key)
      await lease.release()
      for (const verb of ['get', 'update'] as const) {
        proxy.injectFault({ verb, is: 'refuse', refusal: { code, reason }, times: 1_000 })
        await expect(pod().client().acquire(key, { waitMs: Number.POSITIVE_INFINITY })).rejects.toMatchObject({
          code: 'STORE_ERROR',
          permanent: true,
          message: expect.stringMatching(says),
        })
        proxy.heal()
      }
      proxy.injectFault({ verb: 'create', is: 'refuse', refusal: { code, reason }, times: 1_000 })
      await expect(pod().client().acquire(fresh(), { waitMs: Number.POSITIVE_INFINITY })).rejects.toThrow(says)

      const naive = new NaiveElector(api, fresh(), 'naive')
      for (let turn = 0; turn < 5; turn++) expect(await naive.tryAcquireOrRenew()).toBe(false)
      expect(naive.errors).toBe(5) // all unreported
    })(),
)

it.concurrent(
  'a namespace that is missing is reported at once; AlreadyExists, 409 and 410 are none of these',
  on(async ({ proxy, pod }) => {
    const { client } = pod()
    // Any other account has no Role in a missing namespace, and gets 403.
    const { api } = pod({ token: server.adminToken })
    const nowhere = createLeases({ store: kubernetesStore(api, { namespace: 'nowhere' }) })
    await expect(nowhere.acquire('a', { waitMs: Number.POSITIVE_INFINITY })).rejects.toThrow(/namespace does not exist/)
    await nowhere.close()
    for (const [verb, code, reason] of [
      ['create', 409, 'AlreadyExists'],
      ['update', 409, 'Conflict'],
      ['get', 410, 'Expired'],
    ] as const) {
      proxy.injectFault({ verb, is: 'refuse', refusal: { code, reason }, times: 2 })
      const lease = await client().acquire(fresh(), { waitMs: 20_000 })
      await lease.release()
    }
  }),
)

it.concurrent(
  'in the middle of leading it is a failed renewal, reported at once, and over when the right is back',
  on(async ({ namespace, pod }) => {
    const key = fresh()
    const account = await namespace.createAccount()
    const { client, events } = pod(account)
    const lease = await client({ renewEveryMs: 500, callTimeoutMs: PATIENT_MS }).acquire(key)
    await account.allow(['get'])
    const failed = await waitUntil('the report', () => events.find(({ type }) => type === 'renewal-failed'))
    expect(failed).toMatchObject({
      cause: { message: expect.stringContaining('the permission to update leases is missing') },
    })
    await account.allow(ROLE_VERBS)
    const from = events.length
    await waitUntil('it is renewed', () => events.slice(from).some(({ type }) => type === 'renewed'))
    expect(lease.held).toBe(true)
    await lease.release()
  }),
)

it.concurrent(
  'a waiter with another time of day takes nothing from one that renews; the naive one does',
  on(async ({ pod }) => {
    const key = fresh()
    const { client, api } = pod()
    const lease = await client().acquire(key)
    // The holder's clock is an hour behind: what it writes looks long over.
    const old = await api.readNamespacedLease({ name: key, namespace: api.namespace })
    await api.replaceNamespacedLease({
      name: key,
      namespace: api.namespace,
      body: { ...old, spec: { ...old.spec, renewTime: '2001-01-01T00:00:00.000000Z' } },
    })
    await expect(pod().client().acquire(key, { waitMs: 0 })).rejects.toThrow(
      /unless renewed, as far as this process has seen/,
    )
    expect(lease.held).toBe(true)
    expect(await new NaiveElector(api, key, 'naive').tryAcquireOrRenew()).toBe(true) // two holders
  }),
)

it.concurrent(
  'at rest each renewal is one PUT, and nothing else is asked; waiters share one watch and make no list',
  on(async ({ proxy, pod }) => {
    const keys = Array.from({ length: 10 }, fresh)
    const { client, events } = pod()
    const holder = client({ renewEveryMs: 300, callTimeoutMs: PATIENT_MS })
    const leases = await Promise.all(keys.map((key) => holder.acquire(key)))
    const from = proxy.requests.length
    const renewed = () => events.filter(({ type }) => type === 'renewed').length
    const before = renewed()
    await waitUntil('renewals', () => renewed() >= before + 40)
    const [requests, renewals] = [proxy.requests.slice(from), renewed() - before]
    expect(requests.filter((one) => !one.startsWith('update '))).toEqual([])
    // A few may be on their way, or have been at the start.
    expect(Math.abs(requests.length - renewals)).toBeLessThanOrEqual(2 * keys.length)

    const watching = proxy.requests.length
    const others = pod().client({ retry: () => 600_000, callTimeoutMs: PATIENT_MS })
    const waits = keys.map((key) => others.acquire(key, { waitMs: 600_000 }))
    await waitUntil('the watch', () => proxy.watches === 1)
    await Promise.all(leases.map((lease) => lease.release()))
    await Promise.all((await Promise.all(waits)).map((lease) => lease.release()))
    const asked = proxy.requests.slice(watching)
    expect(asked.filter((one) => one === 'watch')).toHaveLength(1)
    expect(asked.filter((one) => one === 'list')).toEqual([])
    // Each waiter reads at the start, when the watch opens, and when it is woken.
    expect(asked.filter((one) => one.startsWith('get ')).length).toBeLessThanOrEqual(4 * keys.length)
  }),
)
