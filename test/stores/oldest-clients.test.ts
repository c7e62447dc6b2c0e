// @module-tag soak/topologies
// Holdfast must work with the oldest release of each database client that docs/supported-versions.md lists. Each test
// gives an application only that release, and runs the main features (main-jobs.mjs) and the CLI in it.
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

async function startForTest<Server extends { stop(): Promise<void> }>(serverClass: {
  start(): Promise<Server>
}): Promise<Server> {
  const server = await serverClass.start()
  onTestFinished(() => server.stop())
  return server
}

const startRedis = async () => `redis://${HOST}:${(await startForTest(RedisServer)).port}`
const startRedisCluster = async () => `redis+cluster://${HOST}:${(await startForTest(RedisCluster)).ports[0]}`
const startPostgres = async () => (await startForTest(PostgresServer)).url
const startMysql = async () => `mysql://root@${HOST}:${(await startForTest(MysqlServer)).port}/test`
const startMongodb = async () => (await startForTest(MongodbServer)).url
const startNats = async () => `nats://${HOST}:${(await startForTest(NatsServer)).port}`
const sqliteUrl = async () => 'sqlite:leases.db'

async function startKubernetes(appFolder: string): Promise<string> {
  const server = await startForTest(KubernetesServer)
  const { name, token } = await server.namespace()

  const config = {
    clusters: [{ name, cluster: { server: server.url, 'certificate-authority-data': btoa(server.ca) } }],
    users: [{ name, user: { token } }],
    contexts: [{ name, context: { cluster: name, user: name } }],
    'current-context': name,
  }
  writeFileSync(join(appFolder, 'kubeconfig'), JSON.stringify(config))
  return `kubernetes:${name}?kubeconfig=kubeconfig`
}

interface Client {
  readonly name: string
  /** The name in package.json, if that is an alias. */
  readonly installedName?: string
  /** Additional packages that the application needs, as a map from imported names to installed names. */
  readonly extraPackages?: Readonly<Record<string, string>>
  /** Starts a server, and returns the store's URL. */
  start(appFolder: string): Promise<string>
}

const CLIENTS: readonly Client[] = [
  { name: 'pg', start: startPostgres },
  // Version 3 only serves the fence.
  { name: 'postgres', extraPackages: { pg: 'pg' }, start: startPostgres },
  { name: 'mysql2', start: startMysql },
  { name: 'mongodb', start: startMongodb },
  { name: 'mongoose', extraPackages: { mongodb: 'mongoose/node_modules/mongodb' }, start: startMongodb },
  { name: 'ioredis', start: startRedis },
  { name: 'iovalkey', start: startRedis },
  { name: 'redis', start: startRedis },
  { name: 'redis', installedName: 'redis46', start: startRedisCluster },
  { name: '@nats-io/kv', extraPackages: { '@nats-io/transport-node': '@nats-io/transport-node' }, start: startNats },
  { name: '@kubernetes/client-node', start: startKubernetes },
  { name: '@photostructure/sqlite', start: sqliteUrl },
  { name: 'better-sqlite3', start: sqliteUrl },
  { name: 'libsql', start: sqliteUrl },
]

const nameWithVersion = ({ name, installedName = name }: Client): string =>
  `${name} ${JSON.parse(readFileSync(join(findOldClientFolder(installedName), 'package.json'), 'utf8')).version}`

it('docs/supported-versions.md lists the oldest client releases that are tested', () => {
  const page = readFileSync(join(ROOT, 'docs/supported-versions.md'), 'utf8')
  const section = page.split(/^#+ /m).find((text) => text.startsWith('Clients\n')) ?? ''
  const documentedReleases = [...section.matchAll(/^\| `(.+?)`.*?\| (.+?) \|/gm)].map(
    ([, name, version]) => `${name} ${version}`,
  )

  expect(documentedReleases).toEqual(CLIENTS.map(nameWithVersion))
})

it.each(CLIENTS.map((client) => [nameWithVersion(client), client] as const))(
  'with %s, the main features and the CLI work, and their processes exit',
  { tags: 'soak-only' },
  async (_, { name, installedName = name, extraPackages, start }) => {
    const appFolder = createAppWithPackages({ [name]: installedName, ...extraPackages })
    for (const file of ['main-jobs.mjs', 'connectors.mjs']) cpSync(join(OLDEST_FOLDER, file), join(appFolder, file))
    const url = await start(appFolder)

    expect(await runNode(appFolder, 'main-jobs.mjs', name, url)).toEqual({
      code: 0,
      output: expect.stringMatching(/^done\n/),
    })

    const listing = await runCli(appFolder, 'ls', '--store', url)
    expect(listing).toEqual({ code: 0, output: expect.stringContaining('report') })
  },
)
