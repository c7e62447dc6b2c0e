// The Kubernetes store under the whole suite, by @kubernetes/client-node, on the stand-in of an API server.
import { afterAll, beforeAll, describe, it, vi } from 'vitest'
import { kubernetesStore } from '../../../../src/stores/kubernetes/index.js'
import { runConformance } from '../../../../src/testing/index.js'
import { KubernetesServer } from '../../../servers/kubernetes.js'
import { pass } from '../../../servers/redis.js'
import { ownConformance } from '../../../testing/conformance/renewed-ttl.js'
import { clientOf } from '../harness.js'

// Cases mostly wait, so several run at once. With many more, their requests queue up in this process, and on a busy
// machine a lease expires between two steps of a case.
vi.setConfig({ maxConcurrency: 12, testTimeout: 120_000 })

describe('kubernetes', () => {
  let server: KubernetesServer
  let client: ReturnType<typeof clientOf>
  let cases = 0
  beforeAll(async () => {
    server = await KubernetesServer.start()
    client = clientOf(server)
  })
  afterAll(() => server?.stop())
  runConformance({
    cases: ownConformance,
    describe,
    it: it.concurrent,
    name: 'kubernetes by client-node',
    create() {
      // One each: watches and lists of all of them would be most of the work.
      const namespace = `case-${++cases}`
      server.objects.addNamespace(namespace)
      const open = () => kubernetesStore(client.api, { namespace, watch: client.watch })
      return { store: open(), open, passMs: pass, ttlMs: 4_000 }
    },
  })
})
