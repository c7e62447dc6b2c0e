// Redis servers with TLS, with certificates that are made for the test: one server, with sentinels, or in a Cluster.
// Each server has a port without TLS as well, for the commands of the tests.
import { execFile } from 'node:child_process'
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { freePort } from './ports.js'
import { programPath } from './programs.js'
import { RedisServer, redisCli } from './redis.js'
import { waitUntil } from './waiting.js'

const run = promisify(execFile)
const HOST = '127.0.0.1'

/** A certificate authority, and its certificate for this machine. */
export class RedisCertificateAuthority {
  readonly #folder: string

  private constructor(folder: string) {
    this.#folder = folder
  }

  static async create(): Promise<RedisCertificateAuthority> {
    const folder = mkdtempSync(join(tmpdir(), 'holdfast-tls-'))
    const at = (name: string) => join(folder, name)
    const newKey = ['-newkey', 'ec', '-pkeyopt', 'ec_paramgen_curve:prime256v1', '-nodes']
    const openssl = (...args: string[]) => run(programPath('openssl'), args)
    await openssl(
      ...[
        'req',
        '-x509',
        ...newKey,
        '-days',
        '2',
        '-subj',
        '/CN=test authority',
        '-keyout',
        at('ca.key'),
        '-out',
        at('ca.pem'),
      ],
    )
    await openssl('req', ...newKey, '-subj', '/CN=localhost', '-keyout', at('key.pem'), '-out', at('request.pem'))
    writeFileSync(at('names'), `subjectAltName=DNS:localhost,IP:${HOST}\n`)
    await openssl(
      ...['x509', '-req', '-days', '2', '-in', at('request.pem'), '-CA', at('ca.pem'), '-CAkey', at('ca.key')],
      ...['-CAcreateserial', '-extfile', at('names'), '-out', at('cert.pem')],
    )
    return new RedisCertificateAuthority(folder)
  }

  /** The file with the certificate of the authority. */
  get caFile(): string {
    return join(this.#folder, 'ca.pem')
  }

  /** The options of a client. */
  get tls(): { ca: Buffer } {
    return { ca: readFileSync(this.caFile) }
  }

  /** The arguments of a server. */
  serverArgs(port: number): string[] {
    const at = (name: string) => join(this.#folder, name)
    return [
      ...['--tls-port', String(port), '--tls-auth-clients', 'no'],
      ...['--tls-cert-file', at('cert.pem'), '--tls-key-file', at('key.pem'), '--tls-ca-cert-file', this.caFile],
    ]
  }

  remove(): void {
    rmSync(this.#folder, { recursive: true, force: true })
  }
}

/** Servers, and the ports at which they speak TLS. */
export interface TlsServers {
  readonly ports: readonly number[]
  stop(): Promise<void>
}

const stopAll = (servers: readonly RedisServer[]) => async () => {
  await Promise.all(servers.map((server) => server.stop()))
}

/** A primary and two sentinels, which call it `holdfast`. The ports are those of the sentinels. */
export async function startTlsSentinels(authority: RedisCertificateAuthority): Promise<TlsServers> {
  const primaryPort = await freePort()
  const servers = [await RedisServer.start(...authority.serverArgs(primaryPort), '--tls-replication', 'yes')]
  const ports: number[] = []
  for (let i = 0; i < 2; i++) {
    const port = await freePort()
    const settings = authority
      .serverArgs(port)
      .join(' ')
      .split('--')
      .map((line) => line.trim())
    const monitor = `sentinel monitor holdfast ${HOST} ${primaryPort} 1`
    const sentinel = await RedisServer.startSentinel(...settings, 'tls-replication yes', monitor)
    await waitUntil('the primary', async () =>
      /\nflags\nmaster\n/.test(await redisCli(sentinel.port, 'sentinel', 'master', 'holdfast')),
    )
    servers.push(sentinel)
    ports.push(port)
  }
  return { ports, stop: stopAll(servers) }
}

/** Three masters that talk to each other by TLS as well. */
export async function startTlsCluster(authority: RedisCertificateAuthority): Promise<TlsServers> {
  const servers: RedisServer[] = []
  const ports: number[] = []
  for (let i = 0; i < 3; i++) {
    const port = await freePort()
    const own = ['--cluster-enabled', 'yes', '--cluster-config-file', 'nodes.conf', '--tls-cluster', 'yes']
    servers.push(await RedisServer.start(...authority.serverArgs(port), ...own))
    ports.push(port)
  }
  const hosts = ports.map((port) => `${HOST}:${port}`)
  await run(programPath('redis-cli'), [
    '--tls',
    '--cacert',
    authority.caFile,
    '--cluster',
    'create',
    ...hosts,
    '--cluster-yes',
  ])
  for (const { port } of servers)
    await waitUntil('the cluster', async () => (await redisCli(port, 'cluster', 'info')).includes('state:ok'))
  return { ports, stop: stopAll(servers) }
}
