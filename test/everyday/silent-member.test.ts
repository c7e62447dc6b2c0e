// One server of several accepts connections and never answers.
import { expect } from 'vitest'
import type { TcpProxy } from '../../src/testing/proxy.js'
import { type MongodbServer, waitForPrimary } from '../servers/mongodb.js'
import { RedisCluster, type RedisServer, redisCli } from '../servers/redis.js'
import { waitUntil } from '../servers/waiting.js'
import { defineEventTests, defineFeatureEventTests, REPLICA_SET_SETTINGS } from './deployment.js'
import { nowMs } from './feature.js'
import { WAIT_TIMEOUT_MS } from './process.js'

defineEventTests('silent-member', 'a healthy majority serves old and new processes', ['quorum'], async (deployment) => {
  const [old] = await deployment.startTwo()
  await (deployment.storeServer as RedisServer).freeze()
  await deployment.expectProgressIn(await deployment.start())
  await deployment.expectProgress(undefined, nowMs() + deployment.ttlMs)
  await old.stop()
})

defineEventTests(
  'silent-member',
  'a silent secondary disturbs neither old nor new processes',
  ['mongodb'],
  async (deployment) => {
    const members = deployment.servers.members as MongodbServer[]
    await deployment.startTwo(REPLICA_SET_SETTINGS)
    const primary = await waitForPrimary(members)
    // A secondary that copies from the frozen one would stall too, and with it every majority.
    const statuses = await Promise.all(members.map((member) => member.adminCommand({ replSetGetStatus: 1 })))
    const sources = [primary.host, ...statuses.map(({ syncSourceHost }) => syncSourceHost)]
    await (members.find(({ host }) => !sources.includes(host)) as MongodbServer).freeze()
    await deployment.expectProgressIn(await deployment.start(REPLICA_SET_SETTINGS))
    await deployment.expectProgress(undefined, nowMs() + REPLICA_SET_SETTINGS.ttlMs)
  },
)

defineFeatureEventTests(
  'cache',
  'silent-member',
  'reads and writes go on beside a silent Cluster node',
  ['redis'],
  async (deployment) => {
    const cluster = await RedisCluster.start()
    for (const node of cluster.nodes) {
      await deployment.adoptServer(node)
      // The other nodes would otherwise notice the silence, and answer with errors.
      await redisCli(node.port, 'config', 'set', 'cluster-node-timeout', '600000')
    }
    const both = await deployment.startTwo({ clusterPorts: cluster.ports })
    const silent = cluster.nodes[0] as RedisServer
    await silent.freeze()
    await deployment.expectRequiredWarnings()
    const sinceMs = nowMs()
    // A process writes once between any four of its reads.
    const goesOn = ({ lines }: (typeof both)[0]) =>
      lines.filter(({ type, startMs }) => type === 'read' && startMs > sinceMs).length > 3
    await waitUntil('reads and writes in both processes', () => both.every(goesOn), WAIT_TIMEOUT_MS)
    silent.thaw()
  },
)

defineFeatureEventTests(
  'lock',
  'silent-member',
  'a lease is kept, and the first call of a new process is served',
  ['etcd', 'nats'],
  async (deployment) => {
    const ttlMs = 30_000
    const injectFault = (proxy: TcpProxy) => proxy.hang()
    const holder = await deployment.start({ ttlMs })
    await deployment.expectProgress()
    injectFault(holder.proxyTo(deployment.storeServer))
    const silentSince = nowMs()
    const brief = await deployment.start({ ttlMs, tenant: 'cron', isShortLived: true, onlyTryHold: true, injectFault })
    await brief.expectCleanExit()
    expect(brief.lines).toMatchObject([{ type: 'done', job: 'import' }])
    await deployment.expectProgress(undefined, silentSince + ttlMs)
    const imports = holder.lines.filter(({ job }) => job === 'import')
    expect(new Set(imports.map(({ token }) => token)).size).toBe(1)
    await holder.stop()
  },
)
