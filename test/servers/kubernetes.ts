// A real kube-apiserver with RBAC, on its own etcd. It takes seconds to start, so tests share one server, and each
// creates its own namespace.
import { execFileSync } from 'node:child_process'
import { randomUUID } from 'node:crypto'
import { readFileSync, writeFileSync } from 'node:fs'
import { Agent, request } from 'node:https'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { EtcdServer } from './etcd.js'
import { createServerFolder, removeFolder } from './folders.js'
import { type ApiRequestOptions, KubernetesNamespace } from './kubernetes-namespace.js'
import { freePort } from './ports.js'
import { programPath } from './programs.js'
import { ServerProcess } from './server-process.js'
import { realSleep } from './waiting.js'

/** The connection details of an API server or its proxy. */
export interface KubernetesAddress {
  readonly url: string
  readonly port: number
  /** The server's self-signed certificate. */
  readonly ca: string
}

export interface Certificate {
  readonly key: string
  readonly cert: string
}

export class KubernetesServer implements KubernetesAddress {
  readonly port: number
  readonly url: string
  readonly certificate: Certificate = selfSigned()
  readonly ca: string = this.certificate.cert
  readonly adminToken: string = randomUUID()
  readonly #etcd: EtcdServer
  readonly #folder = createServerFolder('kubernetes')
  readonly #agent = new Agent({ keepAlive: true, ca: this.ca })
  readonly #process: ServerProcess
  #namespaceCount = 0

  private constructor(program: string, port: number, etcd: EtcdServer) {
    this.port = port
    this.url = `https://127.0.0.1:${port}`
    this.#etcd = etcd
    this.#process = new ServerProcess({ program, args: this.#buildArgs(), folder: this.#folder })
  }

  static async start(): Promise<KubernetesServer> {
    const program = programPath('kube-apiserver')
    const server = new KubernetesServer(program, await freePort(), await EtcdServer.start())
    await server.#process.start(() => server.#isReady())
    return server
  }

  /** Creates a namespace with a service account that has the documented Role. */
  namespace(name = `test-${++this.#namespaceCount}`): Promise<KubernetesNamespace> {
    return KubernetesNamespace.create(this, name)
  }

  /** Sends an API request and returns the parsed response. If it fails, the error's `code` is the HTTP status. */
  ask<Result>(
    method: string,
    path: string,
    { body, token = this.adminToken }: ApiRequestOptions = {},
  ): Promise<Result> {
    const isYaml = typeof body === 'string'
    const headers = { authorization: `Bearer ${token}`, 'content-type': `application/${isYaml ? 'yaml' : 'json'}` }

    return new Promise((resolve, reject) => {
      const outgoing = request(this.url + path, { method, headers, agent: this.#agent })
      outgoing.on('response', (response) => {
        const { statusCode: code = 0, headers } = response
        const parse = (responseBody: string) => {
          if (code >= 300) throw Object.assign(new Error(`${method} ${path}: ${responseBody}`), { code })
          return headers['content-type'] === 'application/json' ? JSON.parse(responseBody) : responseBody
        }
        text(response).then(parse).then(resolve, reject)
      })
      outgoing.on('error', reject)
      outgoing.end(isYaml ? body : JSON.stringify(body))
    })
  }

  async stop(): Promise<void> {
    this.#agent.destroy()
    await this.#process.stop()
    await this.#etcd.stop()
  }

  #isReady(): Promise<boolean> {
    return this.ask('GET', '/readyz').then(
      () => true,
      // Poll slowly, because each request runs dozens of health checks in the server.
      () => realSleep(200).then(() => false),
    )
  }

  #buildArgs(): string[] {
    const key = this.#writeFile('key.pem', this.certificate.key)
    const cert = this.#writeFile('cert.pem', this.ca)

    const flags = {
      'etcd-servers': this.#etcd.url,
      'bind-address': '127.0.0.1',
      'advertise-address': '127.0.0.1',
      'secure-port': this.port,
      'endpoint-reconciler-type': 'none',
      'service-cluster-ip-range': '127.1.0.0/24',
      'tls-cert-file': cert,
      'tls-private-key-file': key,
      'token-auth-file': this.#writeFile('tokens.csv', `${this.adminToken},admin,1,system:masters\n`),
      'authorization-mode': 'RBAC',
      'service-account-key-file': cert,
      'service-account-signing-key-file': key,
      'service-account-issuer': 'https://127.0.0.1',
      'enable-priority-and-fairness': false,
    }
    return Object.entries(flags).map(([name, value]) => `--${name}=${value}`)
  }

  #writeFile(name: string, content: string): string {
    const path = join(this.#folder, name)
    writeFileSync(path, content)
    return path
  }
}

/** Creates a self-signed certificate for 127.0.0.1 and ::1. */
export function selfSigned(): Certificate {
  const folder = createServerFolder('tls')
  const key = join(folder, 'key.pem')
  const cert = join(folder, 'cert.pem')

  try {
    const newKeyArgs = ['-newkey', 'ec', '-pkeyopt', 'ec_paramgen_curve:prime256v1', '-nodes', '-keyout', key]
    const subjectArgs = ['-subj', '/CN=127.0.0.1', '-addext', 'subjectAltName=IP:127.0.0.1,IP:::1']
    execFileSync(programPath('openssl'), ['req', '-x509', '-days', '2', ...newKeyArgs, ...subjectArgs, '-out', cert], {
      stdio: 'ignore',
    })
    return { key: readFileSync(key, 'utf8'), cert: readFileSync(cert, 'utf8') }
  } finally {
    removeFolder(folder)
  }
}
