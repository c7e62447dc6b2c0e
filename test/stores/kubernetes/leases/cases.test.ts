// @module-tag soak/mutants
// Common faults of leader election on Kubernetes, on a real API server. Most tests first show that Holdfast handles the
// fault, and then, as a negative control, that a naive elector does not.
import { afterAll, beforeAll, expect, it, vi } from 'vitest'
import { createLeases, type LeaseEvent, type Leases } from '../../../../src/index.js'
import { kubernetesStore } from '../../../../src/stores/kubernetes/index.js'
import { SOAK } from '../../../runner/soak.js'
import { KubernetesServer } from '../../../servers/kubernetes.js'
import { type KubernetesNamespace, ROLE_VERBS } from '../../../servers/kubernetes-namespace.js'
import { KubernetesProxy } from '../../../servers/kubernetes-proxy.js'
import { waitUntil } from '../../../servers/waiting.js'
import { type MountedServiceAccount, mountServiceAccount } from '../harness.js'
import { NaiveElector } from './naive.js'

// With more at once, a busy machine lets a lease expire between two steps of a test.
vi.setConfig({ maxConcurrency: 5 })

/** For tests that count requests or failures, because a call that timed out would add to both. */
const LONG_CALL_TIMEOUT_MS = 30_000

let server: KubernetesServer
beforeAll(async () => {
  server = await KubernetesServer.start()
})
afterAll(() => server?.stop())

/** Each test has its own proxy and namespace, so that injected faults stay within the test. */
class Fixture {
  readonly proxy: KubernetesProxy
  readonly namespace: KubernetesNamespace
  readonly #mounts: MountedServiceAccount[] = []
  readonly #clients: Leases[] = []

  constructor(proxy: KubernetesProxy, namespace: KubernetesNamespace) {
    this.proxy = proxy
    this.namespace = namespace
  }

  /** Mounts a service account, as in a pod. `events` collects the events of all clients in that pod. */
  readonly createPod = ({ token }: { token: string } = this.namespace) => {
    const mount = mountServiceAccount(this.proxy, { name: this.namespace.name, token })
    this.#mounts.push(mount)

    const events: LeaseEvent[] = []
    const createClient = (options: Partial<Parameters<typeof createLeases>[0]> = {}) => {
      const store = kubernetesStore(mount.api, { namespace: this.namespace.name })
      const client = createLeases({
        store,
        ttlMs: 600_000,
        waitMs: 30_000,
        onEvent: (event) => events.push(event),
        ...options,
      })
      this.#clients.push(client)
      return client
    }
    return { api: mount.api, token, createClient, events }
  }

  readonly readSpec = async (key: string) => (await this.namespace.readLease(key))?.spec

  async close(): Promise<void> {
    this.proxy.heal()
    await Promise.all(this.#clients.map((client) => client.close({ drainMs: 0 }).catch(() => {})))
    for (const mount of this.#mounts) mount.remove()
    await this.proxy.stop()
  }
}

const withFixture = (runTest: (fixture: Fixture) => Promise<void>) => async () => {
  const fixture = new Fixture(await KubernetesProxy.start(server), await server.namespace())
  try {
    await runTest(fixture)
  } finally {
    await fixture.close()
  }
}

let keyCount = 0
const uniqueKey = () => `case-${++keyCount}`

it.concurrent(
  'a TTL is rounded up to whole seconds, and a TTL below one second is rejected',
  withFixture(async ({ createPod, readSpec }) => {
    const { createClient, api } = createPod()

    for (const ttlMs of [30_001, 30_500]) {
      const key = uniqueKey()
      const lease = await createClient({ ttlMs }).acquire(key)
      expect((await readSpec(key))?.leaseDurationSeconds).toBe(31)
      expect(lease.remainingMs).toBeLessThanOrEqual(ttlMs)
      await lease.release()
    }

    for (const ttlMs of [200, 500, 999])
      await expect(createClient().acquire(uniqueKey(), { ttlMs })).rejects.toThrow(
        /^ttlMs must be at least 1000 on the kubernetes/,
      )

    // The naive elector rounds down, which allows two holders for half a second.
    if (SOAK) {
      const naiveKey = uniqueKey()
      await new NaiveElector(api, naiveKey, 'naive', { ttlMs: 1_500 }).tryAcquireOrRenew()
      expect((await readSpec(naiveKey))?.leaseDurationSeconds).toBe(1)
    }
  }),
)

it.concurrent(
  'renewals that take longer than their interval neither fail nor lose the lease',
  withFixture(async ({ proxy, createPod }) => {
    const key = uniqueKey()
    const { createClient, events, api } = createPod()
    const lease = await createClient({ renewEveryMs: 100, callTimeoutMs: LONG_CALL_TIMEOUT_MS }).acquire(key)

    // The proxy slows each update to 350 ms, so further renewals become due while one is still in flight.
    proxy.injectFault({ verb: 'update', is: 'slow', ms: 350, times: 8 })
    await Promise.all([lease.renew(), lease.renew()])
    await waitUntil('five renewals', () => events.filter(({ type }) => type === 'renewed').length >= 5)

    expect(events.filter(({ type }) => type === 'lost' || type === 'renewal-failed')).toEqual([])
    expect(lease.held).toBe(true)
    await lease.release()
    proxy.heal()

    // The naive elector starts a renewal before the last one has finished, and loses the conflict with itself.
    if (SOAK) {
      const naive = new NaiveElector(api, uniqueKey(), 'naive', { onError: 'step down' })
      await naive.tryAcquireOrRenew()
      proxy.injectFault({ verb: 'update', is: 'slow', ms: 350, times: 2 })
      await Promise.all([naive.tryAcquireOrRenew(), naive.tryAcquireOrRenew()])
      expect(naive.losses).toBe(1)
    }
  }),
)

it.concurrent(
  'while the server responds with 503, waiters back off and fail with STORE_ERROR instead of LEASE_HELD',
  withFixture(async ({ proxy, createPod }) => {
    const key = uniqueKey()
    const { createClient, api } = createPod()
    const lease = await createClient().acquire(key)
    await lease.release()
    proxy.injectFault({ verb: 'get', is: 'refuse', refusal: { code: 503 }, times: 10_000 })
    proxy.injectFault({ verb: 'update', is: 'refuse', refusal: { code: 503 }, times: 10_000 })

    const requestsBefore = proxy.requests.length
    const waits = Array.from({ length: 5 }, () =>
      createPod()
        .createClient()
        .acquire(key, { waitMs: 3_000 })
        .catch((error) => error),
    )

    for (const error of await Promise.all(waits)) expect(error).toMatchObject({ code: 'STORE_ERROR' })
    const requestsPerWaiter = (proxy.requests.length - requestsBefore) / waits.length
    expect(requestsPerWaiter).toBeLessThan(40)

    // The naive elector has no backoff, and sends a request whenever it is called.
    if (SOAK) {
      const requestsBeforeNaive = proxy.requests.length
      const naive = new NaiveElector(api, key, 'naive')
      for (let attempt = 0; attempt < 20; attempt++) await naive.tryAcquireOrRenew()
      expect(proxy.requests.length - requestsBeforeNaive).toBeGreaterThanOrEqual(20)
    }
  }),
)

it.concurrent(
  "a stale Lease in the API server's cache does not cause a second grant",
  withFixture(async ({ proxy, createPod, namespace, readSpec }) => {
    const key = uniqueKey()
    const firstPod = createPod()
    const secondPod = createPod()
    const firstLease = await firstPod.createClient().acquire(key)
    const staleLease = await namespace.readLease(key)
    proxy.staleLease = staleLease

    await firstLease.release()
    const freeLease = await namespace.readLease(key)
    const secondLease = await secondPod.createClient().acquire(key)

    await expect(firstPod.createClient().acquire(key, { waitMs: 0 })).rejects.toMatchObject({ code: 'LEASE_HELD' })
    expect(secondLease.held).toBe(true)

    // A naive elector that accepts the cache (`resourceVersion=0`) would see an outdated holder.
    expect(staleLease?.spec?.holderIdentity).not.toBe((await readSpec(key))?.holderIdentity)
    const path = `/apis/coordination.k8s.io/v1/namespaces/${namespace.name}/leases/${key}?resourceVersion=0`
    const cachedRead = (await firstPod.api.ask('GET', path)) as typeof staleLease
    expect(cachedRead?.spec?.holderIdentity).toBe(staleLease?.spec?.holderIdentity)

    // Even if the cache shows the key as free, a new client sees the current holder.
    proxy.staleLease = freeLease
    await expect(firstPod.createClient().acquire(key, { waitMs: 0 })).rejects.toMatchObject({ code: 'LEASE_HELD' })
    expect(await kubernetesStore(firstPod.api, { namespace: namespace.name }).inspect(key)).toMatchObject({
      state: 'held',
      token: secondLease.token,
    })
  }),
)

it.concurrent(
  'a holder whose calls all fail stops before the next holder starts, and finds the key held when it recovers',
  withFixture(async ({ proxy, createPod, namespace }) => {
    const key = uniqueKey()
    // The first pod has its own account, so that revoking its token does not affect the second pod.
    const firstPod = createPod(await namespace.createAccount())
    const secondPod = createPod()
    const firstLease = await firstPod.createClient({ ttlMs: 4_000 }).acquire(key)
    const order: string[] = []
    firstLease.signal.addEventListener('abort', () => order.push('first stopped'))

    // The proxy answers the first pod with 401 from now on. Its deadline must pass before the second pod takes over.
    proxy.revokedTokens.add(firstPod.token)
    const waiting = secondPod.createClient().acquire(key, { waitMs: 20_000 })
    await waiting.then(() => order.push('second leads'))
    expect(order).toEqual(['first stopped', 'second leads'])
    expect(firstLease.signal.reason).toMatchObject({ code: 'LEASE_LOST', reason: 'deadline' })

    proxy.revokedTokens.clear()
    await expect(firstPod.createClient().acquire(key, { waitMs: 0 })).rejects.toMatchObject({ code: 'LEASE_HELD' })
    expect(firstLease.held).toBe(false)
    expect((await waiting).held).toBe(true)

    // The naive elector ignores its failed renewals, so the key has two holders indefinitely.
    if (SOAK) {
      const naiveKey = uniqueKey()
      const naive = new NaiveElector(firstPod.api, naiveKey, 'naive', { ttlMs: 1_000 })
      await naive.tryAcquireOrRenew()
      proxy.revokedTokens.add(firstPod.token)
      const takenOverLease = await secondPod.createClient().acquire(naiveKey, { waitMs: 20_000 })
      await naive.tryAcquireOrRenew()
      expect(naive.isLeader).toBe(true)
      expect(takenOverLease.held).toBe(true)
    }
  }),
)

it.concurrent(
  'a lease survives 503, 429, 504 and broken connections if they end before its deadline',
  withFixture(async ({ proxy, createPod }) => {
    const key = uniqueKey()
    const { createClient, events, api } = createPod()
    // The pause that the 429 asks for exceeds the timeout, so one renewal fails.
    const lease = await createClient({ renewEveryMs: 500, callTimeoutMs: 3_000 }).acquire(key)
    const naive = new NaiveElector(api, uniqueKey(), 'naive', { onError: 'step down' })
    if (SOAK) await naive.tryAcquireOrRenew()
    const waitForNextRenewal = () => {
      const eventsBefore = events.length
      return waitUntil('the next renewal', () => events.slice(eventsBefore).some(({ type }) => type === 'renewed'))
    }

    proxy.injectFault({ verb: 'update', is: 'refuse', refusal: { code: 503 }, times: 4 })
    proxy.injectFault({
      verb: 'update',
      is: 'refuse',
      refusal: { code: 429, reason: 'TooManyRequests', retryAfterSeconds: 3 },
      times: 1,
    })
    proxy.injectFault({ verb: 'update', is: 'applied', times: 1 })
    await waitUntil('a failed renewal', () => events.some(({ type }) => type === 'renewal-failed'))
    await waitForNextRenewal()

    await proxy.restart() // breaks all connections, and briefly refuses new ones
    await waitForNextRenewal()

    expect(lease.held).toBe(true)
    expect(events.filter(({ type }) => type === 'lost')).toEqual([])
    await lease.release()

    // The naive elector steps down at its first error.
    if (SOAK) {
      expect(naive.isLeader).toBe(true)
      proxy.injectFault({ verb: 'update', is: 'refuse', refusal: { code: 503 } })
      await naive.tryAcquireOrRenew()
      expect(naive.isLeader).toBe(false)
    }
  }),
)

it.concurrent(
  'a renewal that gets a 504 keeps the lease, whether its update was applied or arrives late',
  withFixture(async ({ proxy, createPod }) => {
    const key = uniqueKey()
    const { createClient, api } = createPod()
    const lease = await createClient().acquire(key)

    // The proxy applies the first update before its 504. It holds back the second, which the test delivers only after
    // the renewal has succeeded.
    proxy.injectFault({ verb: 'update', is: 'applied' })
    await lease.renew()
    proxy.injectFault({ verb: 'update', is: 'late' })
    await lease.renew()

    await expect(proxy.delayedRequests.shift()?.()).rejects.toThrow(/has been modified/)
    expect(lease.held).toBe(true)
    await lease.release()

    // The naive elector does not read the Lease back, so it steps down although it is still the holder.
    if (SOAK) {
      const naive = new NaiveElector(api, uniqueKey(), 'naive', { onError: 'step down' })
      await naive.tryAcquireOrRenew()
      proxy.injectFault({ verb: 'update', is: 'applied' })
      expect(await naive.tryAcquireOrRenew()).toBe(false)
    }
  }),
)

it.concurrent(
  'acquire rejects a renewEveryMs that leaves no time to renew before the deadline',
  withFixture(async ({ createPod }) => {
    const { createClient } = createPod()

    await expect(createClient().acquire(uniqueKey(), { ttlMs: 15_000, renewEveryMs: 15_000 })).rejects.toThrow(
      /renewEveryMs \(15000\) \+ callTimeoutMs \(1875\) must be below ttlMs - marginMs/,
    )
  }),
)

// 401 and 403 can be temporary, so they end a wait only after a while. See auth-failures.test.ts.
const PERMANENT_ERRORS: readonly [code: number, reason: string, expectedMessage: RegExp][] = [
  [413, 'RequestEntityTooLarge', /the Lease is too large/],
  [422, 'Invalid', /rejected the Lease as invalid/],
]
it.concurrent.each(PERMANENT_ERRORS)(
  'status %i ends an unlimited wait with a permanent error that names the cause',
  (code, reason, expectedMessage) =>
    withFixture(async ({ proxy, createPod }) => {
      const existingKey = uniqueKey()
      const { createClient, api } = createPod()
      const lease = await createClient().acquire(existingKey)
      await lease.release()
      const waitInNewPod = (key: string) =>
        createPod().createClient().acquire(key, { waitMs: Number.POSITIVE_INFINITY })

      for (const verb of ['get', 'update'] as const) {
        proxy.injectFault({ verb, is: 'refuse', refusal: { code, reason }, times: 1_000 })
        await expect(waitInNewPod(existingKey)).rejects.toMatchObject({
          code: 'STORE_ERROR',
          permanent: true,
          message: expect.stringMatching(expectedMessage),
        })
        proxy.heal()
      }

      proxy.injectFault({ verb: 'create', is: 'refuse', refusal: { code, reason }, times: 1_000 })
      await expect(waitInNewPod(uniqueKey())).rejects.toThrow(expectedMessage)

      // The naive elector stays a follower, and reports none of its errors.
      if (SOAK) {
        const naive = new NaiveElector(api, uniqueKey(), 'naive')
        for (let attempt = 0; attempt < 5; attempt++) expect(await naive.tryAcquireOrRenew()).toBe(false)
        expect(naive.errors).toBe(5)
      }
    })(),
)

it.concurrent(
  'a missing namespace ends an unlimited wait, but 409 and 410 are retried',
  withFixture(async ({ proxy, createPod }) => {
    const { createClient } = createPod()
    // Any other account has no Role in a missing namespace, and gets 403.
    const { api } = createPod({ token: server.adminToken })
    const adminClient = createLeases({ store: kubernetesStore(api, { namespace: 'nowhere' }) })

    await expect(adminClient.acquire('a', { waitMs: Number.POSITIVE_INFINITY })).rejects.toThrow(
      /namespace does not exist/,
    )
    await adminClient.close()

    for (const [verb, code, reason] of [
      ['create', 409, 'AlreadyExists'],
      ['update', 409, 'Conflict'],
      ['get', 410, 'Expired'],
    ] as const) {
      proxy.injectFault({ verb, is: 'refuse', refusal: { code, reason }, times: 2 })
      const lease = await createClient().acquire(uniqueKey(), { waitMs: 20_000 })
      await lease.release()
    }
  }),
)

it.concurrent(
  'a holder that loses the permission to update reports a failed renewal, and renews when the permission is back',
  withFixture(async ({ namespace, createPod }) => {
    const key = uniqueKey()
    const account = await namespace.createAccount()
    const { createClient, events } = createPod(account)
    const lease = await createClient({ renewEveryMs: 500, callTimeoutMs: LONG_CALL_TIMEOUT_MS }).acquire(key)

    await account.allow(['get'])
    const failure = await waitUntil('a failed renewal', () => events.find(({ type }) => type === 'renewal-failed'))
    expect(failure).toMatchObject({
      cause: { message: expect.stringContaining('the permission to update leases is missing') },
    })

    await account.allow(ROLE_VERBS)
    const eventsBefore = events.length
    await waitUntil('the next renewal', () => events.slice(eventsBefore).some(({ type }) => type === 'renewed'))
    expect(lease.held).toBe(true)
    await lease.release()
  }),
)

it.concurrent(
  'a renewTime in the distant past does not let another client take over from a live holder',
  withFixture(async ({ createPod }) => {
    const key = uniqueKey()
    const { createClient, api } = createPod()
    const lease = await createClient().acquire(key)

    // Simulates a holder whose clock is far behind, so that its Lease looks long expired.
    const storedLease = await api.readNamespacedLease({ name: key, namespace: api.namespace })
    await api.replaceNamespacedLease({
      name: key,
      namespace: api.namespace,
      body: { ...storedLease, spec: { ...storedLease.spec, renewTime: '2001-01-01T00:00:00.000000Z' } },
    })

    await expect(createPod().createClient().acquire(key, { waitMs: 0 })).rejects.toThrow(
      /unless renewed, as far as this process has seen/,
    )
    expect(lease.held).toBe(true)

    // The naive elector trusts `renewTime`, and becomes a second holder.
    if (SOAK) expect(await new NaiveElector(api, key, 'naive').tryAcquireOrRenew()).toBe(true)
  }),
)

it.concurrent(
  'a holder sends only one PUT for each renewal, and waiters share one watch and never list',
  withFixture(async ({ proxy, createPod }) => {
    const keys = Array.from({ length: 10 }, uniqueKey)
    const { createClient, events } = createPod()
    const holder = createClient({ renewEveryMs: 300, callTimeoutMs: LONG_CALL_TIMEOUT_MS })
    const leases = await Promise.all(keys.map((key) => holder.acquire(key)))

    const requestsBeforeRenewals = proxy.requests.length
    const countRenewals = () => events.filter(({ type }) => type === 'renewed').length
    const renewalsBefore = countRenewals()
    await waitUntil('40 renewals', () => countRenewals() >= renewalsBefore + 40)

    const renewalRequests = proxy.requests.slice(requestsBeforeRenewals)
    const renewalCount = countRenewals() - renewalsBefore
    expect(renewalRequests.filter((request) => !request.startsWith('update '))).toEqual([])
    // Some renewals may be in flight at the start or at the end of the count.
    expect(Math.abs(renewalRequests.length - renewalCount)).toBeLessThanOrEqual(2 * keys.length)

    // With such a long retry delay, only the watch can wake the waiters.
    const requestsBeforeWaits = proxy.requests.length
    const waiter = createPod().createClient({ retry: () => 600_000, callTimeoutMs: LONG_CALL_TIMEOUT_MS })
    const waits = keys.map((key) => waiter.acquire(key, { waitMs: 600_000 }))
    await waitUntil('the watch to open', () => proxy.watches === 1)
    await Promise.all(leases.map((lease) => lease.release()))
    await Promise.all((await Promise.all(waits)).map((lease) => lease.release()))

    const waitRequests = proxy.requests.slice(requestsBeforeWaits)
    expect(waitRequests.filter((request) => request === 'watch')).toHaveLength(1)
    expect(waitRequests.filter((request) => request === 'list')).toEqual([])
    // Each waiter reads at the start, when the watch opens, and when it is woken.
    expect(waitRequests.filter((request) => request.startsWith('get ')).length).toBeLessThanOrEqual(4 * keys.length)
  }),
)
