// The main jobs and the command, with each release that docs/supported-versions.md names as a client's oldest.
import { cpSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it, onTestFinished } from 'vitest'
import { ROOT } from '../runner/projects.js'
import { KubernetesServer } from '../servers/kubernetes.js'
import { MongodbServer } from '../servers/mongodb.js'
import { MysqlServer } from '../servers/mysql.js'
import { NatsServer } from '../servers/nats.js'
import { PostgresServer } from '../servers/postgres.js'
import { RedisCluster, RedisServer } from '../servers/redis.js'
import { createAppWithPackages, findOldClientFolder, OLDEST_FOLDER, runCli, runNode } from './older-clients.js'

const HOST = '127.0.0.1'

async function started<Server extends { stop(): Promise<void> }>(kind: { start(): Promise<Server> }): Promise<Server> {
  const server = await kind.start()
  onTestFinished(() => server.stop())
  return server
}

const redis = async () => `redis://${HOST}:${(await started(RedisServer)).port}`
const cluster = async () => `redis+cluster://${HOST}:${(await started(RedisCluster)).ports[0]}`
const postgres = async () => (await started(PostgresServer)).url
const mysql = async () => `mysql://root@${HOST}:${(await started(MysqlServer)).port}/test`
const mongodb = async () => (await started(MongodbServer)).url
const nats = async () => `nats://${HOST}:${(await started(NatsServer)).port}`
const sqlite = async () => 'sqlite:leases.db'

async function kubernetes(application: string): Promise<string> {
  const server = await started(KubernetesServer)
  const { name, token } = await server.namespace()
  const config = {
    clusters: [{ name, cluster: { server: server.url, 'certificate-authority-data': btoa(server.ca) } }],
    users: [{ name, user: { token } }],
    contexts: [{ name, context: { cluster: name, user: name } }],
    'current-context': name,
  }
  writeFileSync(join(application, 'kubeconfig'), JSON.stringify(config))
  return `kubernetes:${name}?kubeconfig=kubeconfig`
}

interface Client {
  readonly name: string
  /** The name in package.json, if that is an alias. */
  readonly installed?: string
  readonly beside?: Readonly<Record<string, string>>
  /** Starts a server, and returns the store's URL. */
  start(application: string): Promise<string>
}

const CLIENTS: readonly Client[] = [
  { name: 'pg', start: postgres },
  { name: 'postgres', start: postgres },
  { name: 'mysql2', start: mysql },
  { name: 'mongodb', start: mongodb },
  { name: 'mongoose', beside: { mongodb: 'mongoose/node_modules/mongodb' }, start: mongodb },
  { name: 'ioredis', start: redis },
  { name: 'iovalkey', start: redis },
  { name: 'redis', start: redis },
  { name: 'redis', installed: 'redis46', start: cluster },
  { name: '@nats-io/kv', beside: { '@nats-io/transport-node': '@nats-io/transport-node' }, start: nats },
  { name: '@kubernetes/client-node', start: kubernetes },
  { name: '@photostructure/sqlite', start: sqlite },
  { name: 'better-sqlite3', start: sqlite },
  { name: 'libsql', start: sqlite },
]

const releaseOf = ({ name, installed = name }: Client): string =>
  `${name} ${JSON.parse(readFileSync(join(findOldClientFolder(installed), 'package.json'), 'utf8')).version}`

it('the docs name the oldest releases that are tested', () => {
  const page = readFileSync(join(ROOT, 'docs/supported-versions.md'), 'utf8')
  const section = page.split(/^#+ /m).find((text) => text.startsWith('Clients\n')) ?? ''
  const named = [...section.matchAll(/^\| `(.+?)`.*?\| (.+?) \|/gm)].map(([, name, version]) => `${name} ${version}`)
  expect(named).toEqual(CLIENTS.map(releaseOf))
})

it.each(CLIENTS.map((client) => [releaseOf(client), client] as const))(
  'with %s, the main jobs and the command work, and their processes exit',
  async (_, { name, installed = name, beside, start }) => {
    const application = createAppWithPackages({ [name]: installed, ...beside })
    for (const file of ['main-jobs.mjs', 'connectors.mjs']) cpSync(join(OLDEST_FOLDER, file), join(application, file))
    const url = await start(application)
    expect(await runNode(application, 'main-jobs.mjs', name, url)).toEqual({
      code: 0,
      output: expect.stringMatching(/^done\n/),
    })
    const listed = await runCli(application, 'ls', '--store', url)
    expect(listed).toEqual({ code: 0, output: expect.stringContaining('report') })
  },
)
