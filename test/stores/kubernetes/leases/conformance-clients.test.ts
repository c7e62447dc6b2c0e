// @module-tag soak/topologies
// @module-tag soak-only
// Runs the conformance suite on the Kubernetes store, through @kubernetes/client-node.
import { Agent } from 'node:https'
import { afterAll } from 'vitest'
import { kubernetesStore } from '../../../../src/stores/kubernetes/index.js'
import { createOfficialClient } from '../client-node.js'
import { defineConformanceTests } from '../conformance.js'

let agent: Agent | undefined

defineConformanceTests('kubernetes by client-node', (server, { name, token }) => {
  agent ??= new Agent({ keepAlive: true, ca: server.ca })
  const { api, watch } = createOfficialClient(server, token, agent)
  return () => kubernetesStore(api, { namespace: name, watch })
})

afterAll(() => agent?.destroy())
