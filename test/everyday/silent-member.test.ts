// One server of a cluster becomes unresponsive: it accepts connections, but never replies. The tests either freeze its
// process, or make the proxy in front of it hang.
import { expect } from 'vitest'
import type { TcpProxy } from '../../src/testing/proxy.js'
import { type MongodbServer, waitForPrimary } from '../servers/mongodb.js'
import { RedisCluster, type RedisServer, redisCli } from '../servers/redis.js'
import { waitUntil } from '../servers/waiting.js'
import { defineEventTests, defineFeatureEventTests, REPLICA_SET_SETTINGS } from './deployment.js'
import { nowMs } from './feature.js'
import { type AppProcess, WAIT_TIMEOUT_MS } from './process.js'

defineEventTests(
  'silent-member',
  'existing and new processes work while one of three servers is frozen',
  ['quorum'],
  async (deployment) => {
    const oldProcesses = await deployment.startTwo()

    await (deployment.storeServer as RedisServer).freeze()

    const newProcess = await deployment.start()
    await deployment.expectProgressIn(newProcess)
    await deployment.expectProgressInAll([...oldProcesses, newProcess])
    await oldProcesses[0].stop()
  },
)

defineEventTests(
  'silent-member',
  'existing and new processes work while a secondary is frozen',
  ['mongodb'],
  async (deployment) => {
    const members = deployment.servers.members as MongodbServer[]
    const oldProcesses = await deployment.startTwo(REPLICA_SET_SETTINGS)

    const primary = await waitForPrimary(members)
    // Freezes a secondary that is not the sync source of any member. A member that replicated from it would stall too,
    // and so would every write that needs a majority.
    const statuses = await Promise.all(members.map((member) => member.adminCommand({ replSetGetStatus: 1 })))
    const syncSources = [primary.host, ...statuses.map(({ syncSourceHost }) => syncSourceHost)]
    const secondary = members.find(({ host }) => !syncSources.includes(host)) as MongodbServer
    await secondary.freeze()

    const newProcess = await deployment.start(REPLICA_SET_SETTINGS)
    await deployment.expectProgressIn(newProcess)
    await deployment.expectProgressInAll([...oldProcesses, newProcess])
  },
)

defineFeatureEventTests(
  'cache',
  'silent-member',
  'cache reads and writes continue while a Redis Cluster node is frozen',
  ['redis'],
  async (deployment) => {
    const cluster = await RedisCluster.start()
    for (const node of cluster.nodes) {
      await deployment.adoptServer(node)
      // Otherwise the other nodes would detect the frozen node, and reply with errors.
      await redisCli(node.port, 'config', 'set', 'cluster-node-timeout', '600000')
    }
    const processes = await deployment.startTwo({ clusterPorts: cluster.ports })

    const frozenNode = cluster.nodes[0] as RedisServer
    await frozenNode.freeze()
    await deployment.expectRequiredWarnings()

    const sinceMs = nowMs()
    // The application logs only its reads here, but any four consecutive reads have a write between them.
    const hasReadAndWritten = ({ lines }: AppProcess) =>
      lines.filter(({ type, startMs }) => type === 'read' && startMs > sinceMs).length > 3
    await waitUntil('reads and writes in both processes', () => processes.every(hasReadAndWritten), WAIT_TIMEOUT_MS)
    frozenNode.thaw()
  },
)

defineFeatureEventTests(
  'lock',
  'silent-member',
  "while one member is unresponsive, a holder keeps its lease and a new process's first tryHold succeeds",
  ['etcd', 'nats'],
  async (deployment) => {
    const ttlMs = 30_000
    const injectFault = (proxy: TcpProxy) => proxy.hang()
    const holder = await deployment.start({ ttlMs })
    await deployment.expectProgress()

    injectFault(holder.proxyTo(deployment.storeServer))
    const faultStartMs = nowMs()

    // The new process belongs to another tenant, so its `import` key is free.
    const newProcess = await deployment.start({
      ttlMs,
      tenant: 'cron',
      isShortLived: true,
      onlyTryHold: true,
      injectFault,
    })
    await newProcess.expectCleanExit()
    expect(newProcess.lines).toMatchObject([{ type: 'done', job: 'import' }])

    // The holder still works a full TTL later, and has had the same token throughout.
    await deployment.expectProgress({ sinceMs: faultStartMs + ttlMs })
    const imports = holder.lines.filter(({ job }) => job === 'import')
    expect(new Set(imports.map(({ token }) => token)).size).toBe(1)

    await holder.stop()
  },
)
