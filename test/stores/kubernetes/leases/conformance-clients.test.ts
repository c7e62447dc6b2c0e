// The Kubernetes store under the conformance suite, through @kubernetes/client-node.
import { Agent } from 'node:https'
import { afterAll } from 'vitest'
import { kubernetesStore } from '../../../../src/stores/kubernetes/index.js'
import { casesWithoutExpiry } from '../../../testing/conformance/on-server.js'
import { extendedConformance } from '../../../testing/conformance/renewed-ttl.js'
import { createOfficialClient } from '../client-node.js'
import { defineConformanceTests } from '../conformance.js'

let agent: Agent | undefined

// The store decides an expiry in the same way with either client, so only the soak waits for each expiry twice.
const cases = process.env.HOLDFAST_SOAK === '1' ? extendedConformance : casesWithoutExpiry

defineConformanceTests(
  'kubernetes by client-node',
  (server, { name, token }) => {
    agent ??= new Agent({ keepAlive: true, ca: server.ca })
    const { api, watch } = createOfficialClient(server, token, agent)
    return () => kubernetesStore(api, { namespace: name, watch })
  },
  cases,
)

afterAll(() => agent?.destroy())
