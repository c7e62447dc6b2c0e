// The in-cluster client on a real API server: how it finds the server, when it rereads the mounted service account,
// and how it handles missing files and failing connections.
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

/** The client rereads its token and CA certificate at this interval. */
const RELOAD_INTERVAL_MS = 60_000

const namespace = 'jobs'
let server: KubernetesServer
let proxy: KubernetesProxy
let jobsNamespace: KubernetesNamespace
/** For tests that need no mount of their own. It connects through `proxy`. */
let sharedPod: MountedServiceAccount
beforeAll(async () => {
  server = await KubernetesServer.start()
  proxy = await KubernetesProxy.start(server)
  jobsNamespace = await server.namespace(namespace)
  sharedPod = mountServiceAccount(proxy, jobsNamespace)
})
afterAll(async () => {
  sharedPod?.remove()
  await proxy?.stop()
  await server?.stop()
})
afterEach(() => {
  vi.unstubAllEnvs()
  proxy.heal()
  proxy.revokedTokens.clear()
})

let keyCount = 0
const uniqueKey = () => `pod-${++keyCount}`
const createStore = ({ api }: MountedServiceAccount) => kubernetesStore(api, { namespace: api.namespace })
const acquire = (pod: MountedServiceAccount, key = uniqueKey()) =>
  createStore(pod).acquire({ key, claim: 'claim', holder: 'pod', ttlMs: 60_000 })

describe('configuration', () => {
  it("the host and port come from the pod's environment, and the namespace from the mount", async () => {
    vi.stubEnv('KUBERNETES_SERVICE_HOST', '127.0.0.1')
    vi.stubEnv('KUBERNETES_SERVICE_PORT', String(server.port))

    const api = inClusterLeases({ folder: sharedPod.folder })

    expect(api.namespace).toBe(namespace)
    // A 404 shows that the request reached the server and was authorized.
    await expect(api.readNamespacedLease({ name: uniqueKey(), namespace })).rejects.toMatchObject({ code: 404 })
    api.close()
  })

  it.each(['::1', '[::1]'])('the client connects to the IPv6 host %s', async (host) => {
    const ipv6Proxy = await KubernetesProxy.start(server, '::1')
    const pod = mountServiceAccount(ipv6Proxy, jobsNamespace, { host })

    expect(await acquire(pod)).toMatchObject({ is: 'granted' })

    pod.remove()
    await ipv6Proxy.stop()
  })

  it('outside a cluster, the error names the missing variable, file or option', () => {
    const { folder } = sharedPod
    vi.stubEnv('KUBERNETES_SERVICE_HOST', undefined)
    vi.stubEnv('KUBERNETES_SERVICE_PORT', undefined)
    expect(() => inClusterLeases({ folder })).toThrow(
      /^KUBERNETES_SERVICE_HOST must be set, as it is in every pod: outside a cluster, use @kubernetes\/client-node/,
    )

    vi.stubEnv('KUBERNETES_SERVICE_HOST', '127.0.0.1')
    expect(() => inClusterLeases({ folder })).toThrow(/^KUBERNETES_SERVICE_PORT must be a port/)

    vi.stubEnv('KUBERNETES_SERVICE_PORT', '443')
    expect(() => inClusterLeases({ folder: '/nowhere' })).toThrow(
      /^folder must contain the service account file "token".*automount/,
    )

    // If the value came from an option, the error names that option instead of the variable.
    expect(() => inClusterLeases({ folder, host: '' })).toThrow(/^host must be set/)
    expect(() => inClusterLeases({ folder, host: 'h', port: 0 })).toThrow(/^port must be a port/)
  })

  it.each(['token', 'ca.crt', 'namespace'] as const)('a mount without the file %s is rejected', (file) => {
    const pod = mountServiceAccount(server, jobsNamespace)
    rmSync(join(pod.folder, file))

    expect(() => inClusterLeases({ folder: pod.folder, host: '127.0.0.1', port: server.port })).toThrow(
      `must contain the service account file "${file}"`,
    )
    pod.remove()
  })
})

describe('token rotation', () => {
  it('the token file is reread after a minute, and immediately after a 401', async () => {
    const clock = new VirtualClock()
    const firstToken = (await jobsNamespace.createAccount()).token
    const secondToken = (await jobsNamespace.createAccount()).token
    const pod = mountServiceAccount(proxy, { name: namespace, token: firstToken }, { clock })
    const lastSentToken = () => proxy.tokens.at(-1)
    /** Returns the error, which is a 404 if the server accepted the token. */
    const readMissingLease = () => pod.api.readNamespacedLease({ name: 'x', namespace }).catch((error) => error)

    await readMissingLease()
    pod.write('token', secondToken)
    await readMissingLease()
    expect(lastSentToken()).toBe(firstToken)

    await clock.advance(RELOAD_INTERVAL_MS)
    await readMissingLease()
    expect(lastSentToken()).toBe(secondToken)

    // The token in use gets a 401, and the file has a valid one.
    pod.write('token', firstToken)
    proxy.revokedTokens.add(secondToken)
    expect(await readMissingLease()).toMatchObject({ code: 404 })
    expect(lastSentToken()).toBe(firstToken)

    // The caller gets the 401 if the file has no new token, or is empty because it is being written.
    proxy.revokedTokens.add(firstToken)
    expect(await readMissingLease()).toMatchObject({ code: 401 })
    pod.write('token', '')
    expect(await readMissingLease()).toMatchObject({ code: 401 })
    pod.remove()
  })

  it('the last token and CA certificate stay in use if their files have disappeared', async () => {
    const clock = new VirtualClock()
    const pod = mountServiceAccount(server, jobsNamespace, { clock })

    for (const file of ['token', 'ca.crt']) rmSync(join(pod.folder, file))
    await clock.advance(RELOAD_INTERVAL_MS)

    expect(await acquire(pod)).toMatchObject({ is: 'granted' })
    pod.remove()
  })

  it('a write that gets a 401 is retried with the new token, and applied once', async () => {
    const pod = mountServiceAccount(server, { name: namespace, token: 'old' })
    pod.write('token', jobsNamespace.token)
    const key = uniqueKey()

    // An acquire would start with a read, which would get the 401 instead.
    await pod.api.createNamespacedLease({ namespace, body: { metadata: { name: key }, spec: {} } })
    expect(await acquire(pod, key)).toMatchObject({ is: 'granted' })

    expect((await jobsNamespace.readLease(key))?.spec).toMatchObject({ leaseTransitions: 1 })
    pod.remove()
  })
})

describe('requests to the API server', () => {
  it('the server is trusted only if the mounted CA, which may rotate, signed its certificate', async () => {
    const clock = new VirtualClock()
    const unrelatedCa = selfSigned()
    const pod = mountServiceAccount(server, jobsNamespace, { clock })

    pod.write('ca.crt', unrelatedCa.cert)
    await clock.advance(RELOAD_INTERVAL_MS)
    const error = await acquire(pod).catch((thrown) => thrown)
    expect(error).toMatchObject({ code: 'STORE_ERROR', outcome: 'none' })
    expect(error.message).toMatch(/self-signed certificate/)

    pod.write('ca.crt', `${unrelatedCa.cert}\n${server.ca}`)
    await clock.advance(RELOAD_INTERVAL_MS)
    expect(await acquire(pod)).toMatchObject({ is: 'granted' })
    pod.remove()
  })

  it('calls to an unreachable server fail with the outcome none', async () => {
    const stoppedProxy = await KubernetesProxy.start(server)
    const pod = mountServiceAccount(stoppedProxy, jobsNamespace)
    await stoppedProxy.stop()

    await expect(acquire(pod)).rejects.toMatchObject({
      outcome: 'none',
      message: expect.stringMatching(/got no response/),
    })
    const store = { ...createStore(pod) }
    await expect(store.withdraw(uniqueKey(), 'claim')).rejects.toMatchObject({ outcome: 'none' })
    pod.remove()
  })

  it('an error response reaches the store with its status and Retry-After header', async () => {
    const key = uniqueKey()
    const refusal = { code: 429, reason: 'TooManyRequests', retryAfterSeconds: 1 }
    proxy.injectFault({ verb: 'create', is: 'refuse', refusal })
    expect(await acquire(sharedPod, key)).toMatchObject({ is: 'granted' })

    // This delay exceeds the call's timeout, so the store gives up. Without the header, it would retry after a second.
    proxy.injectFault({ verb: 'get', is: 'refuse', refusal: { ...refusal, retryAfterSeconds: 30 } })
    await expect(createStore(sharedPod).inspect(key, { timeoutMs: 20_000 })).rejects.toThrow(/is busy: try again later/)

    // This account gets a 403, because its Role is in another namespace.
    const forbiddenPod = mountServiceAccount(server, { name: namespace, token: (await server.namespace()).token })
    await expect(acquire(forbiddenPod)).rejects.toThrow(/permission to get leases is missing[\s\S]*kind: Role/)
    forbiddenPod.remove()
  })

  it("a request without a response fails at the call's timeout, and its connection is closed", async () => {
    const key = uniqueKey()
    await acquire(sharedPod, key)
    proxy.injectFault({ verb: 'get', is: 'hang' })
    const connectionsBefore = proxy.connections

    await expect(createStore(sharedPod).inspect(key, { timeoutMs: 300 })).rejects.toThrow(
      /no response within \d{1,3} ms/,
    )

    await waitUntil('the connection to close', () => proxy.connections < connectionsBefore || proxy.connections === 0)
  })

  it('if a reused connection turns out to be closed, a read is retried once and a write is read back', async () => {
    const key = uniqueKey()
    const store = createStore(sharedPod)
    const request = { key, claim: 'claim', holder: 'pod', ttlMs: 60_000 }
    await store.acquire(request)

    proxy.injectFault({ verb: 'get', is: 'lost' })
    expect(await store.inspect(key)).toMatchObject({ state: 'held' })

    proxy.injectFault({ verb: 'update', is: 'lost' })
    expect(await store.renew([request])).toMatchObject([{ is: 'renewed' }])

    // One closed idle connection cannot explain two failures in a row.
    proxy.injectFault({ verb: 'get', is: 'lost', times: 2 })
    await expect(store.inspect(key)).rejects.toMatchObject({ code: 'STORE_ERROR', outcome: 'none' })
  })

  it('after an overdue response, the next request avoids the idle connections, which may be half-open too', async () => {
    const tcpProxy = await ServerProxy.start(server)
    const clock = new VirtualClock()
    const { api, remove } = mountServiceAccount(server, jobsNamespace, { port: tcpProxy.port, clock })
    onTestFinished(() => tcpProxy.stop().finally(remove))
    const list = () => api.listNamespacedLease({ namespace, limit: 1 })
    await Promise.all([list(), list(), list()]) // leaves three idle connections

    tcpProxy.silence()
    list().catch(() => {})
    await clock.advance(1_500) // The response is now overdue.

    await expect(list()).resolves.toHaveProperty('items')
  })

  it('a list with a limit returns all Leases, page by page', async () => {
    const keys = Array.from({ length: 7 }, uniqueKey)
    for (const name of keys)
      await sharedPod.api.createNamespacedLease({ namespace, body: { metadata: { name }, spec: {} } })

    const listedNames: string[] = []
    let continueToken: string | undefined
    do {
      const page = await sharedPod.api.listNamespacedLease({
        namespace,
        limit: 3,
        ...(continueToken === undefined ? {} : { _continue: continueToken }),
      })
      expect(page.items.length).toBeLessThanOrEqual(3)
      listedNames.push(...page.items.map(({ metadata }) => metadata?.name ?? ''))
      continueToken = page.metadata?._continue
    } while (continueToken !== undefined)

    expect(listedNames).toEqual(expect.arrayContaining(keys))
  })

  it('a watch ends without an error if the server closes it, and with the status if the server rejects it', async () => {
    const watchUntilEnd = ({ api }: MountedServiceAccount) =>
      new Promise((done) =>
        api.watch(`/apis/coordination.k8s.io/v1/namespaces/${namespace}/leases`, {}, () => {}, done),
      )

    const watchError = watchUntilEnd(sharedPod)
    await waitUntil('the watch to open', () => proxy.watches === 1)
    proxy.endWatches()
    expect(await watchError).toBeNull()
    await waitUntil('the watch to close', () => proxy.watches === 0)

    const unknownPod = mountServiceAccount(server, { name: namespace, token: 'unknown' })
    expect(await watchUntilEnd(unknownPod)).toMatchObject({ code: 401 })
    unknownPod.remove()
  })

  it("a release wakes a waiter through the client's watch", async () => {
    const holderStore = createStore(sharedPod)
    const key = uniqueKey()
    const holderRequest = { key, claim: 'first', holder: 'pod', ttlMs: 60_000 }
    await holderStore.acquire(holderRequest)

    const leases = createLeases({ store: createStore(sharedPod) })
    const pollIntervalMs = 25_000
    const startMs = performance.now()
    const waiting = leases.acquire(key, { waitMs: 30_000, retry: () => pollIntervalMs })
    await waitUntil('the watch to open', () => proxy.watches === 1)
    await holderStore.release({ ...holderRequest, token: 0 })

    const lease = await waiting
    expect(performance.now() - startMs).toBeLessThan(pollIntervalMs)

    await lease.release()
    await leases.close()
    await waitUntil('the watch to close', () => proxy.watches === 0)
  })
})

it("timeMs returns the API server's time, whether or not the key has a Lease", async () => {
  const heldKey = uniqueKey()
  await acquire(sharedPod, heldKey)

  for (const key of [heldKey, uniqueKey()]) {
    const beforeMs = Date.now()
    const timeMs = await createStore(sharedPod).timeMs?.(key)

    // The time comes from the Date header, which has whole seconds.
    expect(Number(timeMs) % 1_000).toBe(0)
    expect(timeMs).toBeGreaterThan(beforeMs - 1_100)
    expect(timeMs).toBeLessThanOrEqual(Date.now())
  }
})

it('with watch: false, the permissions to get, create and update are enough to hold and to wait', async () => {
  const { token } = await jobsNamespace.createAccount(['get', 'create', 'update'])
  const pod = mountServiceAccount(proxy, { name: namespace, token })
  const requestsBefore = proxy.requests.length
  const store = kubernetesStore(pod.api, { namespace, watch: false })
  expect(store.capabilities.wakeUp).toBe('poll')

  const holder = createLeases({ store })
  const key = uniqueKey()
  await holder.hold(key, async () => {
    const waiter = createLeases({
      store: kubernetesStore(pod.api, { namespace, watch: false }),
      waitMs: 500,
    })
    await expect(waiter.acquire(key)).rejects.toMatchObject({ code: 'LEASE_HELD' })
    await waiter.close()
  })
  await holder.close()

  expect(proxy.requests.slice(requestsBefore).filter((request) => /^(watch|list)/.test(request))).toEqual([])
  pod.remove()
})

it('the client does not keep the process alive after the release (G9)', async () => {
  const program = `
    import { createLeases } from 'holdfast'
    import { kubernetesStore } from 'holdfast/kubernetes'
    import { inClusterLeases } from 'holdfast/kubernetes/in-cluster'
    const api = inClusterLeases({ folder: ${JSON.stringify(sharedPod.folder)}, host: '127.0.0.1', port: ${server.port} })
    const leases = createLeases({ store: kubernetesStore(api, { namespace: api.namespace }) })
    await leases.hold(${JSON.stringify(uniqueKey())}, async ({ token }) => console.log(token))`

  const child = execFile(process.execPath, ['--input-type=module', '--eval', program], {
    cwd: fileURLToPath(new URL('../..', import.meta.url)),
  })
  let printedToken = ''
  child.stdout?.on('data', (text) => {
    printedToken += text
  })
  const [exitCode] = await once(child, 'close')

  expect(exitCode).toBe(0)
  expect(Number(printedToken)).toBeGreaterThan(0)
})

// This test is slow, because the first grant of each key takes a second.
it('after many keys and waits, the API server holds few connections and watches', async () => {
  const ownProxy = await KubernetesProxy.start(server)
  const ownNamespace = await server.namespace()
  onTestFinished(() => ownProxy.stop())

  await expectBoundedResources({
    createStore() {
      const pod = mountServiceAccount(ownProxy, ownNamespace)
      onTestFinished(() => pod.remove())
      return createStore(pod)
    },
    countResources: () => ({ connections: ownProxy.connections, watches: ownProxy.watches }),
  })
})
