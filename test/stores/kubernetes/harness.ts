// The two ways in which tests reach an API server or its proxy: @kubernetes/client-node, and the mount of a pod.
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import type { Agent } from 'node:https'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import {
  type InClusterLeases,
  type InClusterOptions,
  inClusterLeases,
} from '../../../src/stores/kubernetes/in-cluster.js'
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
export function clientOf(server: KubernetesAddress, token: string, agent?: Agent) {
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
    request.setAgent(agent)
    return request
  }
  const configuration = createConfiguration({
    baseServer: new ServerConfiguration(server.url, {}),
    authMethods: { default: config },
    promiseMiddleware: [{ pre, post: async (response) => response }],
  })
  return { api: new CoordinationV1Api(configuration), watch }
}

/** A service account as it is mounted into a pod, and the client that uses it. */
export interface Mounted {
  readonly api: InClusterLeases
  readonly folder: string
  /** Writes a file of the mount, as the kubelet does when it rotates a token. */
  write(file: 'token' | 'ca.crt' | 'namespace', text: string): void
  remove(): void
}

/** The name of a pod's namespace, and its token. */
interface PodAccount {
  readonly name: string
  readonly token: string
}

export function mount(server: KubernetesAddress, { name, token }: PodAccount, options: InClusterOptions = {}): Mounted {
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-mount-'))
  const write: Mounted['write'] = (file, text) => writeFileSync(join(folder, file), text)
  write('token', `${token}\n`)
  write('ca.crt', server.ca)
  write('namespace', name)
  const api = inClusterLeases({ folder, host: '127.0.0.1', port: server.port, ...options })
  return {
    api,
    folder,
    write,
    remove() {
      api.close()
      rmSync(folder, { recursive: true, force: true })
    },
  }
}
