// The API by the mount of a pod: what it reads, when it reads it again, and what it says when something is missing.
import { execFile } from 'node:child_process'
import { once } from 'node:events'
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { afterAll, afterEach, beforeAll, describe, expect, it, onTestFinished, vi } from 'vitest'
import { createLeases } from '../../../src/index.js'
import { inClusterLeases } from '../../../src/stores/kubernetes/in-cluster.js'
import { kubernetesStore } from '../../../src/stores/kubernetes/index.js'
import { VirtualClock } from '../../../src/testing/index.js'
import { ServerProxy } from '../../servers/address.js'
import { KubernetesServer, selfSigned } from '../../servers/kubernetes.js'
import type { KubernetesNamespace } from '../../servers/kubernetes-namespace.js'
import { KubernetesProxy } from '../../servers/kubernetes-proxy.js'
import { waitUntil } from '../../servers/waiting.js'
import { expectBoundedResources } from '../shared/resources.js'
import { type MountedServiceAccount, mountServiceAccount } from './harness.js'

const namespace = 'jobs'
let server: KubernetesServer
let proxy: KubernetesProxy
let jobs: KubernetesNamespace
let pod: MountedServiceAccount
beforeAll(async () => {
  server = await KubernetesServer.start()
  proxy = await KubernetesProxy.start(server)
  jobs = await server.namespace(namespace)
  pod = mountServiceAccount(proxy, jobs)
})
afterAll(async () => {
  pod?.remove()
  await proxy?.stop()
  await server?.stop()
})
afterEach(() => {
  vi.unstubAllEnvs()
  proxy.heal()
  proxy.revokedTokens.clear()
})

let names = 0
const fresh = () => `pod-${++names}`
const openOn = ({ api }: MountedServiceAccount) => kubernetesStore(api, { namespace: api.namespace })
const acquire = (one: MountedServiceAccount, key = fresh()) =>
  openOn(one).acquire({ key, claim: 'claim', holder: 'pod', ttlMs: 60_000 })

describe('where it is found', () => {
  it('host and port come from the environment of the pod, the namespace from the mount', async () => {
    vi.stubEnv('KUBERNETES_SERVICE_HOST', '127.0.0.1')
    vi.stubEnv('KUBERNETES_SERVICE_PORT', String(server.port))
    const api = inClusterLeases({ folder: pod.folder })
    expect(api.namespace).toBe(namespace)
    await expect(api.readNamespacedLease({ name: fresh(), namespace })).rejects.toMatchObject({ code: 404 })
    api.close()
  })

  it.each(['::1', '[::1]'])('an IPv6 address (%s)', async (host) => {
    const six = await KubernetesProxy.start(server, '::1')
    const other = mountServiceAccount(six, jobs, { host })
    expect(await acquire(other)).toMatchObject({ is: 'granted' })
    other.remove()
    await six.stop()
  })

  it('outside of a cluster it says so', () => {
    vi.stubEnv('KUBERNETES_SERVICE_HOST', undefined)
    vi.stubEnv('KUBERNETES_SERVICE_PORT', undefined)
    expect(() => inClusterLeases({ folder: pod.folder })).toThrow(
      /^KUBERNETES_SERVICE_HOST must be set, as it is in every pod: outside a cluster, use @kubernetes\/client-node/,
    )
    vi.stubEnv('KUBERNETES_SERVICE_HOST', '127.0.0.1')
    expect(() => inClusterLeases({ folder: pod.folder })).toThrow(/^KUBERNETES_SERVICE_PORT must be a port/)
    vi.stubEnv('KUBERNETES_SERVICE_PORT', '443')
    expect(() => inClusterLeases({ folder: '/nowhere' })).toThrow(
      /^folder must contain the service account file "token".*automount/,
    )
    // What was given is named as it was given.
    expect(() => inClusterLeases({ folder: pod.folder, host: '' })).toThrow(/^host must be set/)
    expect(() => inClusterLeases({ folder: pod.folder, host: 'h', port: 0 })).toThrow(/^port must be a port/)
  })

  it.each(['token', 'ca.crt', 'namespace'] as const)('a mount without %s is refused', (file) => {
    const bare = mountServiceAccount(server, jobs)
    rmSync(join(bare.folder, file))
    expect(() => inClusterLeases({ folder: bare.folder, host: '127.0.0.1', port: server.port })).toThrow(
      `must contain the service account file "${file}"`,
    )
    bare.remove()
  })
})

describe('the token', () => {
  it('is read again when a minute is over, and at once when the server does not know it any more', async () => {
    const clock = new VirtualClock()
    const [first, second] = [(await jobs.createAccount()).token, (await jobs.createAccount()).token]
    const rotating = mountServiceAccount(proxy, { name: namespace, token: first }, { clock })
    const seen = () => proxy.tokens.at(-1)
    const look = () => rotating.api.readNamespacedLease({ name: 'x', namespace }).catch((error) => error)
    await look()
    rotating.write('token', second)
    await look()
    expect(seen()).toBe(first) // within the minute the file is left alone
    await clock.advance(60_000)
    await look()
    expect(seen()).toBe(second)

    rotating.write('token', first)
    proxy.revokedTokens.add(second) // 401 from now on
    expect(await look()).toMatchObject({ code: 404 })
    expect(seen()).toBe(first)

    proxy.revokedTokens.add(first) // and nothing new in the mount
    expect(await look()).toMatchObject({ code: 401 })
    rotating.write('token', '') // a file that is just being written
    expect(await look()).toMatchObject({ code: 401 })
    rotating.remove()
  })

  it('stays in use if the files of the mount are gone when they are read again', async () => {
    const clock = new VirtualClock()
    const emptied = mountServiceAccount(server, jobs, { clock })
    for (const file of ['token', 'ca.crt']) rmSync(join(emptied.folder, file))
    await clock.advance(60_000)
    expect(await acquire(emptied)).toMatchObject({ is: 'granted' })
    emptied.remove()
  })

  it('a write that is refused for its token is made once, with the new one', async () => {
    const rotating = mountServiceAccount(server, { name: namespace, token: 'old' })
    rotating.write('token', jobs.token)
    const key = fresh()
    expect(await acquire(rotating, key)).toMatchObject({ is: 'granted' })
    expect((await jobs.readLease(key))?.spec).toMatchObject({ leaseTransitions: 1 })
    rotating.remove()
  })
})

describe('the server', () => {
  it('the server is trusted only with a certificate of the mounted authority, which may rotate', async () => {
    const clock = new VirtualClock()
    const stranger = selfSigned()
    const other = mountServiceAccount(server, jobs, { clock })
    other.write('ca.crt', stranger.cert)
    await clock.advance(60_000)
    const error = await acquire(other).catch((thrown) => thrown)
    expect(error).toMatchObject({ code: 'STORE_ERROR', outcome: 'none' })
    expect(error.message).toMatch(/self-signed certificate/)
    other.write('ca.crt', `${stranger.cert}\n${server.ca}`)
    await clock.advance(60_000)
    expect(await acquire(other)).toMatchObject({ is: 'granted' })
    other.remove()
  })

  it('an unreachable server gives the outcome none', async () => {
    const gone = await KubernetesProxy.start(server)
    const other = mountServiceAccount(gone, jobs)
    await gone.stop()
    await expect(acquire(other)).rejects.toMatchObject({
      outcome: 'none',
      message: expect.stringMatching(/got no response/),
    })
    const created = { ...openOn(other) }
    await expect(created.withdraw(fresh(), 'claim')).rejects.toMatchObject({ outcome: 'none' })
    other.remove()
  })

  it('its refusals arrive with status and Retry-After', async () => {
    const key = fresh()
    proxy.injectFault({
      verb: 'create',
      is: 'refuse',
      refusal: { code: 429, reason: 'TooManyRequests', retryAfterSeconds: 1 },
    })
    expect(await acquire(pod, key)).toMatchObject({ is: 'granted' })
    const bare = mountServiceAccount(server, { name: namespace, token: (await server.namespace()).token }) // Its Role is elsewhere.
    await expect(acquire(bare)).rejects.toThrow(/permission to get leases is missing[\s\S]*kind: Role/)
    bare.remove()
  })

  it('that never answers is given up with the call, and the connection with it', async () => {
    const key = fresh()
    await acquire(pod, key)
    proxy.injectFault({ verb: 'get', is: 'hang' })
    const before = proxy.connections
    await expect(openOn(pod).inspect(key, { timeoutMs: 300 })).rejects.toThrow(/no response within \d{1,3} ms/)
    await waitUntil('it is closed', () => proxy.connections < before || proxy.connections === 0)
  })

  it('a connection that was closed while it was idle is no failure of a read, nor of a write that is read back', async () => {
    const key = fresh()
    const store = openOn(pod)
    const mine = { key, claim: 'claim', holder: 'pod', ttlMs: 60_000 }
    await store.acquire(mine)
    proxy.injectFault({ verb: 'get', is: 'lost' })
    expect(await store.inspect(key)).toMatchObject({ state: 'held' })
    proxy.injectFault({ verb: 'update', is: 'lost' })
    expect(await store.renew([mine])).toMatchObject([{ is: 'renewed' }])
    proxy.injectFault({ verb: 'get', is: 'lost', times: 2 }) // that is more than a connection
    await expect(store.inspect(key)).rejects.toMatchObject({ code: 'STORE_ERROR', outcome: 'none' })
  })

  it('after an overdue response, the next request avoids the idle connections, which may be half-open too', async () => {
    const [address, clock] = [await ServerProxy.start(server), new VirtualClock()]
    const { api, remove } = mountServiceAccount(server, jobs, { port: address.port, clock })
    onTestFinished(() => address.stop().finally(remove))
    const list = () => api.listNamespacedLease({ namespace, limit: 1 })
    await Promise.all([list(), list(), list()])
    address.silence()
    list().catch(() => {})
    await clock.advance(1_500)
    await expect(list()).resolves.toHaveProperty('items')
  })

  it('lists page by page', async () => {
    const keys = Array.from({ length: 7 }, fresh)
    for (const name of keys) await pod.api.createNamespacedLease({ namespace, body: { metadata: { name }, spec: {} } })
    const found: string[] = []
    let next: string | undefined
    do {
      const page = await pod.api.listNamespacedLease({
        namespace,
        limit: 3,
        ...(next === undefined ? {} : { _continue: next }),
      })
      expect(page.items.length).toBeLessThanOrEqual(3)
      found.push(...page.items.map(({ metadata }) => metadata?.name ?? ''))
      next = page.metadata?._continue
    } while (next !== undefined)
    expect(found).toEqual(expect.arrayContaining(keys))
  })

  it('a watch reports its end: without an error if the server ends it, and with the status if it is refused', async () => {
    const endOfWatch = ({ api }: MountedServiceAccount) =>
      new Promise((done) =>
        api.watch(`/apis/coordination.k8s.io/v1/namespaces/${namespace}/leases`, {}, () => {}, done),
      )
    const ending = endOfWatch(pod)
    await waitUntil('the watch', () => proxy.watches === 1)
    proxy.endWatches()
    expect(await ending).toBeNull()
    await waitUntil('no watch', () => proxy.watches === 0)
    const stranger = mountServiceAccount(server, { name: namespace, token: 'unknown' })
    expect(await endOfWatch(stranger)).toMatchObject({ code: 401 })
    stranger.remove()
  })

  it('wakes a waiter by its watch', async () => {
    const store = openOn(pod)
    const key = fresh()
    const first = { key, claim: 'first', holder: 'pod', ttlMs: 60_000 }
    await store.acquire(first)
    const leases = createLeases({ store: openOn(pod) })
    const got = leases.acquire(key, { waitMs: 30_000, retry: () => 25_000 })
    await waitUntil('the watch', () => proxy.watches === 1)
    await store.release({ ...first, token: 0 })
    await (await got).release()
    await leases.close()
    await waitUntil('no watch', () => proxy.watches === 0)
  })
})

it("the store tells the API server's time, whether the key has a Lease or not", async () => {
  const key = fresh()
  await acquire(pod, key)
  for (const asked of [key, fresh()]) {
    const beforeMs = Date.now()
    const timeMs = await openOn(pod).timeMs?.(asked)
    expect(timeMs).toBeGreaterThan(beforeMs - 1_100)
    expect(timeMs).toBeLessThanOrEqual(Date.now())
  }
})

it('without its watch the right to get, create and update is enough', async () => {
  const { token } = await jobs.createAccount(['get', 'create', 'update'])
  const few = mountServiceAccount(proxy, { name: namespace, token })
  const from = proxy.requests.length
  const store = kubernetesStore(few.api, { namespace, watch: false })
  expect(store.capabilities.wakeUp).toBe('poll')
  const leases = createLeases({ store })
  const key = fresh()
  await leases.hold(key, async () => {
    const waiting = createLeases({
      store: kubernetesStore(few.api, { namespace, watch: false }),
      waitMs: 500,
    })
    await expect(waiting.acquire(key)).rejects.toMatchObject({ code: 'LEASE_HELD' })
    await waiting.close()
  })
  await leases.close()
  expect(proxy.requests.slice(from).filter((one) => /^(watch|list)/.test(one))).toEqual([])
  few.remove()
})

it('the client does not keep the process alive after the release (G9)', async () => {
  const program = `
    import { createLeases } from 'holdfast'
    import { kubernetesStore } from 'holdfast/kubernetes'
    import { inClusterLeases } from 'holdfast/kubernetes/in-cluster'
    const api = inClusterLeases({ folder: ${JSON.stringify(pod.folder)}, host: '127.0.0.1', port: ${server.port} })
    const leases = createLeases({ store: kubernetesStore(api, { namespace: api.namespace }) })
    await leases.hold(${JSON.stringify(fresh())}, async ({ token }) => console.log(token))`
  const child = execFile(process.execPath, ['--input-type=module', '--eval', program], {
    cwd: fileURLToPath(new URL('../..', import.meta.url)),
  })
  let said = ''
  child.stdout?.on('data', (text) => {
    said += text
  })
  const [code] = await once(child, 'close')
  expect([code, Number(said) > 0]).toEqual([0, true])
})

it('after many keys and waits, the API server holds few connections and watches', async () => {
  const [counting, account] = [await KubernetesProxy.start(server), await server.namespace()]
  onTestFinished(() => counting.stop())
  await expectBoundedResources({
    createStore() {
      const own = mountServiceAccount(counting, account)
      onTestFinished(() => own.remove())
      return openOn(own)
    },
    countResources: () => ({ connections: counting.connections, watches: counting.watches }),
  })
}) // The first grant of each key takes a second.
