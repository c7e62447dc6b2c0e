// The Kubernetes store under the whole suite, through @kubernetes/client-node.
import { Agent } from 'node:https'
import { afterAll } from 'vitest'
import { kubernetesStore } from '../../../../src/stores/kubernetes/index.js'
import { clientOf } from '../client-node.js'
import { kubernetesConformance } from '../conformance.js'

let agent: Agent | undefined

kubernetesConformance('kubernetes by client-node', (server, { name, token }) => {
  agent ??= new Agent({ keepAlive: true, ca: server.ca })
  const { api, watch } = clientOf(server, token, agent)
  return () => kubernetesStore(api, { namespace: name, watch })
})

afterAll(() => agent?.destroy())
