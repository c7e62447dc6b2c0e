// The conformance suite on a real API server, through both clients. The account has only the Role of the docs.
import { Agent } from 'node:https'
import { afterAll, beforeAll, vi } from 'vitest'
import type { LeaseStore } from '../../../../src/index.js'
import { kubernetesStore } from '../../../../src/stores/kubernetes/index.js'
import { KubernetesServer } from '../../../servers/kubernetes.js'
import type { KubernetesNamespace } from '../../../servers/kubernetes-namespace.js'
import { pass } from '../../../servers/waiting.js'
import { casesWithoutExpiry, conformanceOnServer } from '../../../testing/conformance/on-server.js'
import { ownConformance } from '../../../testing/conformance/renewed-ttl.js'
import { clientOf, type Mounted, mount } from '../harness.js'

// Cases mostly wait, so several run at once. With many more, their requests queue up in this process, and on a busy
// machine a lease expires between two steps of a case.
vi.setConfig({ maxConcurrency: 12, testTimeout: 120_000 })

let server: KubernetesServer
let agent: Agent
const pods: Mounted[] = []
beforeAll(async () => {
  server = await KubernetesServer.start()
  agent = new Agent({ keepAlive: true, ca: server.ca })
})
afterAll(async () => {
  for (const pod of pods) pod.remove()
  agent?.destroy()
  await server?.stop()
})

function byClientNode({ name, token }: KubernetesNamespace): () => LeaseStore {
  const { api, watch } = clientOf(server, token, agent)
  return () => kubernetesStore(api, { namespace: name, watch })
}

function inPod(namespace: KubernetesNamespace): () => LeaseStore {
  const pod = mount(server, namespace)
  pods.push(pod)
  return () => kubernetesStore(pod.api, { namespace: namespace.name })
}

// The store decides an expiry in the same way with either client, so only the soak waits for each expiry twice.
for (const [name, connect, cases] of [
  ['kubernetes by client-node', byClientNode, ownConformance],
  ['kubernetes by the mount of a pod', inPod, process.env.HOLDFAST_SOAK === '1' ? ownConformance : casesWithoutExpiry],
] as const) {
  conformanceOnServer({
    name,
    cases,
    async create() {
      // In a shared namespace, each watch and list would carry the Leases of all cases.
      const open = connect(await server.namespace())
      return { store: open(), open, passMs: pass, ttlMs: 4_000 }
    },
  })
}
