// Runs the conformance suite on a real API server. The service account has only the documented Role.
import { afterAll, beforeAll, vi } from 'vitest'
import type { LeaseStore } from '../../../src/index.js'
import { KubernetesServer } from '../../servers/kubernetes.js'
import type { KubernetesNamespace } from '../../servers/kubernetes-namespace.js'
import { realSleep } from '../../servers/waiting.js'
import { defineServerConformanceTests } from '../../testing/conformance/on-server.js'

/** Returns a function that opens a store in the namespace. */
type Connect = (server: KubernetesServer, namespace: KubernetesNamespace) => () => LeaseStore

export function defineConformanceTests(name: string, connect: Connect): void {
  // Cases mostly wait, so several run at once. With many more, their requests queue up in this process, and on a busy
  // machine a lease expires between two steps of a case.
  vi.setConfig({ maxConcurrency: 12 })

  let server: KubernetesServer
  beforeAll(async () => {
    server = await KubernetesServer.start()
  })
  afterAll(() => server?.stop())

  defineServerConformanceTests({
    name,
    doubleTtl: ['G4-renewed-lease-has-no-age'], // Its first renewal must arrive within one TTL.
    async create() {
      // In a shared namespace, each watch and list would carry the Leases of all cases.
      const open = connect(server, await server.namespace())
      return { store: open(), open, passMs: realSleep, ttlMs: 4_000 }
    },
  })
}
