// Reaches an API server or its proxy through @kubernetes/client-node.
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
    clusters: [{ name: 'c', server: server.url, caData: Buffer.from(server.ca).toString('base64') }],
    users: [{ name: 'u', token }],
    contexts: [{ name: 'x', cluster: 'c', user: 'u' }],
    currentContext: 'x',
  })
  const watch = new Watch(config)
  if (agent === undefined) return { api: config.makeApiClient(CoordinationV1Api), watch }
  const pre = async (request: RequestContext) => {
    request.setAgent?.(agent) // Version 2 of the client takes no agent.
    return request
  }
  const configuration = createConfiguration({
    baseServer: new ServerConfiguration(server.url, {}),
    authMethods: { default: config },
    promiseMiddleware: [{ pre, post: async (response) => response }],
  })
  return { api: new CoordinationV1Api(configuration), watch }
}
