// One server of several accepts connections and never answers.
import { expect } from 'vitest'
import type { TcpProxy } from '../../src/testing/proxy.js'
import { type MongodbServer, primaryOf } from '../servers/mongodb.js'
import { RedisCluster, type RedisServer, redisCli } from '../servers/redis.js'
import { waitUntil } from '../servers/waiting.js'
import { now } from './feature.js'
import { WITHIN_MS } from './process.js'
import { everyday, everydayOf, ON_REPLICA_SET } from './stage.js'

everyday('silent-member', 'a healthy majority serves old and new processes', ['quorum'], async (stage) => {
  const [old] = await stage.startTwo()
  await (stage.server as RedisServer).freeze()
  await stage.worksIn(await stage.start())
  await stage.goesOn(undefined, now() + stage.ttlMs)
  await old.stop()
})

everyday('silent-member', 'a silent secondary disturbs neither old nor new processes', ['mongodb'], async (stage) => {
  const members = stage.servers.members as MongodbServer[]
  await stage.startTwo(ON_REPLICA_SET)
  const primary = await primaryOf(members)
  // A secondary that copies from the frozen one would stall too, and with it every majority.
  const statuses = await Promise.all(members.map((member) => member.admin({ replSetGetStatus: 1 })))
  const sources = [primary.host, ...statuses.map(({ syncSourceHost }) => syncSourceHost)]
  await (members.find(({ host }) => !sources.includes(host)) as MongodbServer).freeze()
  await stage.worksIn(await stage.start(ON_REPLICA_SET))
  await stage.goesOn(undefined, now() + ON_REPLICA_SET.ttlMs)
})

everydayOf(
  'cache',
  'silent-member',
  'reads and writes go on beside a silent Cluster node',
  ['redis'],
  async (stage) => {
    const cluster = await RedisCluster.start()
    for (const node of cluster.nodes) {
      await stage.adopt(node)
      // The other nodes would otherwise notice the silence, and answer with errors.
      await redisCli(node.port, 'config', 'set', 'cluster-node-timeout', '600000')
    }
    const both = await stage.startTwo({ clusterPorts: cluster.ports })
    const silent = cluster.nodes[0] as RedisServer
    await silent.freeze()
    await stage.saysSo()
    const since = now()
    // A process writes once between any four of its reads.
    const goesOn = ({ lines }: (typeof both)[0]) =>
      lines.filter(({ type, from }) => type === 'read' && from > since).length > 3
    await waitUntil('reads and writes in both processes', () => both.every(goesOn), WITHIN_MS)
    silent.thaw()
  },
)

everydayOf(
  'lock',
  'silent-member',
  'a lease is kept, and the first call of a new process is served',
  ['etcd', 'nats'],
  async (stage) => {
    const ttlMs = 30_000
    const disturb = (proxy: TcpProxy) => proxy.hang()
    const holder = await stage.start({ ttlMs })
    await stage.goesOn()
    disturb(holder.proxyTo(stage.server))
    const silentSince = now()
    const brief = await stage.start({ ttlMs, tenant: 'cron', shortLife: true, triesOnly: true, disturb })
    await brief.exited()
    expect(brief.lines).toMatchObject([{ type: 'done', job: 'import' }])
    await stage.goesOn(undefined, silentSince + ttlMs)
    const imports = holder.lines.filter(({ job }) => job === 'import')
    expect(new Set(imports.map(({ token }) => token)).size).toBe(1)
    await holder.stop()
  },
)
