// @module-tag soak/topologies
// Runs the conformance suite on the Kubernetes store, through @kubernetes/client-node.
import { Agent } from 'node:https'
import { afterAll } from 'vitest'
import { kubernetesStore } from '../../../../src/stores/kubernetes/index.js'
import { casesWithoutExpiry } from '../../../testing/conformance/on-server.js'
import { extendedConformance } from '../../../testing/conformance/renewed-ttl.js'
import { createOfficialClient } from '../client-node.js'
import { defineConformanceTests } from '../conformance.js'

let agent: Agent | undefined

// Expiry works the same with either client, and conformance.test.ts covers it. Only the soak repeats those slow cases.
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
