// Redis with TLS and temporary certificates: a single server, a primary with sentinels, or a Cluster. Each server also
// has a plaintext port, for the test's own commands.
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

/** A certificate authority, and a server certificate that it has issued for localhost. */
export class RedisCertificateAuthority {
  readonly #folder: string

  private constructor(folder: string) {
    this.#folder = folder
  }

  static async create(): Promise<RedisCertificateAuthority> {
    const folder = mkdtempSync(join(tmpdir(), 'holdfast-tls-'))
    const file = (name: string) => join(folder, name)
    const newKeyArgs = ['-newkey', 'ec', '-pkeyopt', 'ec_paramgen_curve:prime256v1', '-nodes']
    const openssl = (...args: string[]) => run(programPath('openssl'), args)

    await openssl(
      ...['req', '-x509', ...newKeyArgs, '-days', '2', '-subj', '/CN=test authority'],
      ...['-keyout', file('ca.key'), '-out', file('ca.pem')],
    )

    await openssl(
      'req',
      ...newKeyArgs,
      '-subj',
      '/CN=localhost',
      '-keyout',
      file('key.pem'),
      '-out',
      file('request.pem'),
    )
    writeFileSync(file('names'), `subjectAltName=DNS:localhost,IP:${HOST}\n`)
    await openssl(
      ...['x509', '-req', '-days', '2', '-in', file('request.pem'), '-CA', file('ca.pem'), '-CAkey', file('ca.key')],
      ...['-CAcreateserial', '-extfile', file('names'), '-out', file('cert.pem')],
    )
    return new RedisCertificateAuthority(folder)
  }

  /** The path of the authority's certificate. */
  get caFile(): string {
    return join(this.#folder, 'ca.pem')
  }

  /** The TLS options that make a client trust this authority. */
  get tls(): { ca: Buffer } {
    return { ca: readFileSync(this.caFile) }
  }

  /** Returns the arguments that make a server accept TLS on `port`. */
  serverArgs(port: number): string[] {
    const file = (name: string) => join(this.#folder, name)
    return [
      ...['--tls-port', String(port), '--tls-auth-clients', 'no'],
      ...['--tls-cert-file', file('cert.pem'), '--tls-key-file', file('key.pem'), '--tls-ca-cert-file', this.caFile],
    ]
  }

  remove(): void {
    rmSync(this.#folder, { recursive: true, force: true })
  }
}

/** A group of running servers, and their TLS ports. */
export interface TlsServers {
  readonly ports: readonly number[]
  stop(): Promise<void>
}

const stopAll = (servers: readonly RedisServer[]) => async () => {
  await Promise.all(servers.map((server) => server.stop()))
}

/** Starts a primary and two sentinels, which monitor it as `holdfast`. Returns the sentinels' ports. */
export async function startTlsSentinels(authority: RedisCertificateAuthority): Promise<TlsServers> {
  const primaryPort = await freePort()
  const servers = [await RedisServer.start(...authority.serverArgs(primaryPort), '--tls-replication', 'yes')]

  const ports: number[] = []
  for (let i = 0; i < 2; i++) {
    const port = await freePort()
    // Turns each `--name value` argument into a `name value` line of sentinel.conf.
    const configLines = authority
      .serverArgs(port)
      .join(' ')
      .split('--')
      .map((line) => line.trim())
    const monitorLine = `sentinel monitor holdfast ${HOST} ${primaryPort} 1`

    const sentinel = await RedisServer.startSentinel(...configLines, 'tls-replication yes', monitorLine)
    await waitUntil('the primary', async () =>
      /\nflags\nmaster\n/.test(await redisCli(sentinel.port, 'sentinel', 'master', 'holdfast')),
    )
    servers.push(sentinel)
    ports.push(port)
  }
  return { ports, stop: stopAll(servers) }
}

/** Starts a Cluster of three primaries, which also use TLS among themselves. */
export async function startTlsCluster(authority: RedisCertificateAuthority): Promise<TlsServers> {
  const servers: RedisServer[] = []
  const ports: number[] = []
  for (let i = 0; i < 3; i++) {
    const port = await freePort()
    const clusterArgs = ['--cluster-enabled', 'yes', '--cluster-config-file', 'nodes.conf', '--tls-cluster', 'yes']
    servers.push(await RedisServer.start(...authority.serverArgs(port), ...clusterArgs))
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
