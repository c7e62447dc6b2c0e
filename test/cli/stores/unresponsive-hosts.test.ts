// If the first hosts in a URL accept connections but never respond, the CLI must use a later host, even for its first
// store call.
import { mkdirSync, symlinkSync } from 'node:fs'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { findUnresponsiveHosts, PROBE_GREETINGS } from '../../../src/cli/stores/unresponsive-hosts.js'
import { tcpProxy } from '../../../src/testing/proxy.js'
import { EtcdServer } from '../../servers/etcd.js'
import { NatsServer } from '../../servers/nats.js'
import { freePort } from '../../servers/ports.js'
import { PostgresServer } from '../../servers/postgres.js'
import { RedisServer } from '../../servers/redis.js'
import { findClientFolder } from '../client-folder.js'
import { createWorkspace } from '../harness.js'

const HOST = '127.0.0.1'

/** Starts a proxy that accepts connections but forwards nothing, and returns its port. */
async function startHangingProxy(server: { port: number }): Promise<number> {
  const proxy = await tcpProxy({ port: server.port })
  proxy.hang()
  onTestFinished(() => proxy.close())
  return proxy.port
}

/** `HOSTS` becomes two unresponsive hosts, and then the server. With `client`, no other client is installed. */
async function expectRunToSkipUnresponsiveHosts(
  urlTemplate: string,
  server: { port: number },
  client?: string,
): Promise<void> {
  const workspace = createWorkspace()
  if (client !== undefined) {
    mkdirSync(workspace.file('node_modules'))
    symlinkSync(findClientFolder(client), workspace.file(`node_modules/${client}`))
  }
  const ports = [await startHangingProxy(server), await startHangingProxy(server), server.port]
  const url = urlTemplate.replace('HOSTS', ports.map((port) => `${HOST}:${port}`).join())

  const result = await workspace.holdfast('run', 'k', '--store', url, '--wait', '0s', '--', 'echo', 'ran')

  expect(result).toMatchObject({ code: 0, stdout: 'ran\n', stderr: '' })
}

it.each([
  ['etcd://HOSTS', () => EtcdServer.start()],
  ['nats://HOSTS/leases', () => NatsServer.start()],
  ['postgres://postgres@HOSTS/postgres', () => PostgresServer.start()],
])('with %s, run works although the first two hosts are unresponsive', async (urlTemplate, startServer) => {
  const server = await startServer()
  onTestFinished(() => server.stop())
  // Only postgres.js takes several hosts.
  const client = urlTemplate.startsWith('postgres:') ? 'postgres' : undefined

  await expectRunToSkipUnresponsiveHosts(urlTemplate, server, client)
})

describe('Redis', () => {
  let primary: RedisServer
  let sentinel: RedisServer
  let clusterNode: RedisServer
  beforeAll(async () => {
    ;[primary, clusterNode] = await Promise.all([RedisServer.start(), RedisServer.startSingleNodeCluster()])
    sentinel = await RedisServer.startSentinel(`sentinel monitor main ${HOST} ${primary.port} 1`)
  })
  afterAll(() => Promise.all([primary, sentinel, clusterNode].map((server) => server?.stop())))

  it.each(['ioredis', 'redis'])('with %s, run works although the first two sentinels are unresponsive', (client) =>
    expectRunToSkipUnresponsiveHosts('redis+sentinel://HOSTS/main', sentinel, client),
  )

  it.each(['ioredis', 'redis'])('with %s, run works although the first two Cluster nodes are unresponsive', (client) =>
    expectRunToSkipUnresponsiveHosts('redis+cluster://HOSTS', clusterNode, client),
  )

  it('a host counts as unresponsive only if another one responds, and never if it refuses the connection', async () => {
    // The first host hangs, the second refuses the connection, and the third responds.
    const ports = [await startHangingProxy(primary), await freePort(), primary.port]
    const hosts = ports.map((port) => ({ host: HOST, port }))

    expect(await findUnresponsiveHosts(hosts, PROBE_GREETINGS.redis)).toEqual({
      silent: hosts.slice(0, 1),
      others: hosts.slice(1),
    })
    expect((await findUnresponsiveHosts(hosts.slice(0, 2), PROBE_GREETINGS.redis)).silent).toEqual([])
  })
})
