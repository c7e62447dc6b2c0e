// Connects to an API server or its proxy with the official client, @kubernetes/client-node.
import type { Agent } from 'node:https'
import {
  CoordinationV1Api,
  createConfiguration,
  KubeConfig,
  type RequestContext,
  ServerConfiguration,
  Watch,
} from '../../clients/node_modules/@kubernetes/client-node/dist/index.js'
import type { KubernetesAddress } from '../../servers/kubernetes.js'

/** By default the client makes a TLS handshake for each request. Tests with thousands of requests pass an `agent`. */
export function createOfficialClient(server: KubernetesAddress, token: string, agent?: Agent) {
  const config = new KubeConfig()
  config.loadFromOptions({
    clusters: [{ name: 'cluster', server: server.url, caData: Buffer.from(server.ca).toString('base64') }],
    users: [{ name: 'user', token }],
    contexts: [{ name: 'context', cluster: 'cluster', user: 'user' }],
    currentContext: 'context',
  })

  const watch = new Watch(config)
  if (agent === undefined) return { api: config.makeApiClient(CoordinationV1Api), watch }

  const useAgent = async (request: RequestContext) => {
    request.setAgent?.(agent) // Version 2 of the client takes no agent.
    return request
  }
  const configuration = createConfiguration({
    baseServer: new ServerConfiguration(server.url, {}),
    authMethods: { default: config },
    promiseMiddleware: [{ pre: useAgent, post: async (response) => response }],
  })
  return { api: new CoordinationV1Api(configuration), watch }
}
