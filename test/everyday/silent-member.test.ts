// One server of several accepts connections and never answers.
import { expect } from 'vitest'
import type { TcpProxy } from '../../src/testing/proxy.js'
import { type MongodbServer, waitForPrimary } from '../servers/mongodb.js'
import { RedisCluster, type RedisServer, redisCli } from '../servers/redis.js'
import { waitUntil } from '../servers/waiting.js'
import { defineEventTests, defineFeatureEventTests, REPLICA_SET_SETTINGS } from './deployment.js'
import { nowMs } from './feature.js'
import { WAIT_TIMEOUT_MS } from './process.js'

defineEventTests('silent-member', 'a healthy majority serves old and new processes', ['quorum'], async (stage) => {
  const [old] = await stage.startTwo()
  await (stage.server as RedisServer).freeze()
  await stage.expectProgressIn(await stage.start())
  await stage.expectProgress(undefined, nowMs() + stage.ttlMs)
  await old.stop()
})

defineEventTests(
  'silent-member',
  'a silent secondary disturbs neither old nor new processes',
  ['mongodb'],
  async (stage) => {
    const members = stage.servers.members as MongodbServer[]
    await stage.startTwo(REPLICA_SET_SETTINGS)
    const primary = await waitForPrimary(members)
    // A secondary that copies from the frozen one would stall too, and with it every majority.
    const statuses = await Promise.all(members.map((member) => member.adminCommand({ replSetGetStatus: 1 })))
    const sources = [primary.host, ...statuses.map(({ syncSourceHost }) => syncSourceHost)]
    await (members.find(({ host }) => !sources.includes(host)) as MongodbServer).freeze()
    await stage.expectProgressIn(await stage.start(REPLICA_SET_SETTINGS))
    await stage.expectProgress(undefined, nowMs() + REPLICA_SET_SETTINGS.ttlMs)
  },
)

defineFeatureEventTests(
  'cache',
  'silent-member',
  'reads and writes go on beside a silent Cluster node',
  ['redis'],
  async (stage) => {
    const cluster = await RedisCluster.start()
    for (const node of cluster.nodes) {
      await stage.adoptServer(node)
      // The other nodes would otherwise notice the silence, and answer with errors.
      await redisCli(node.port, 'config', 'set', 'cluster-node-timeout', '600000')
    }
    const both = await stage.startTwo({ clusterPorts: cluster.ports })
    const silent = cluster.nodes[0] as RedisServer
    await silent.freeze()
    await stage.expectRequiredWarnings()
    const since = nowMs()
    // A process writes once between any four of its reads.
    const goesOn = ({ lines }: (typeof both)[0]) =>
      lines.filter(({ type, from }) => type === 'read' && from > since).length > 3
    await waitUntil('reads and writes in both processes', () => both.every(goesOn), WAIT_TIMEOUT_MS)
    silent.thaw()
  },
)

defineFeatureEventTests(
  'lock',
  'silent-member',
  'a lease is kept, and the first call of a new process is served',
  ['etcd', 'nats'],
  async (stage) => {
    const ttlMs = 30_000
    const disturb = (proxy: TcpProxy) => proxy.hang()
    const holder = await stage.start({ ttlMs })
    await stage.expectProgress()
    disturb(holder.proxyTo(stage.server))
    const silentSince = nowMs()
    const brief = await stage.start({ ttlMs, tenant: 'cron', shortLife: true, triesOnly: true, disturb })
    await brief.expectCleanExit()
    expect(brief.lines).toMatchObject([{ type: 'done', job: 'import' }])
    await stage.expectProgress(undefined, silentSince + ttlMs)
    const imports = holder.lines.filter(({ job }) => job === 'import')
    expect(new Set(imports.map(({ token }) => token)).size).toBe(1)
    await holder.stop()
  },
)
