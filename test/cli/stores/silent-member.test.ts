// The first server in the URL accepts connections and never answers. The others serve the first call of a new command.
import { mkdirSync, symlinkSync } from 'node:fs'
import { fileURLToPath } from 'node:url'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { findUnresponsiveHosts, PROBE_GREETINGS } from '../../../src/cli/stores/unresponsive-hosts.js'
import { tcpProxy } from '../../../src/testing/proxy.js'
import { EtcdServer } from '../../servers/etcd.js'
import { NatsServer } from '../../servers/nats.js'
import { freePort } from '../../servers/ports.js'
import { PostgresServer } from '../../servers/postgres.js'
import { RedisServer } from '../../servers/redis.js'
import { createWorkspace } from '../harness.js'

const HOST = '127.0.0.1'

/** The port of a proxy in front of the server, which passes nothing on. */
async function silentPort(server: { port: number }): Promise<number> {
  const proxy = await tcpProxy({ port: server.port })
  proxy.hang()
  onTestFinished(() => proxy.close())
  return proxy.port
}

/** Runs a command with two unresponsive hosts before the server. With `client`, no other client is installed. */
async function runBehindSilent(url: string, server: { port: number }, client?: string): Promise<void> {
  const at = createWorkspace()
  if (client !== undefined) {
    mkdirSync(at.file('node_modules'))
    const installed = new URL(`../../../node_modules/${client}`, import.meta.url)
    symlinkSync(fileURLToPath(installed), at.file(`node_modules/${client}`))
  }
  const ports = [await silentPort(server), await silentPort(server), server.port]
  const store = url.replace('HOSTS', ports.map((port) => `${HOST}:${port}`).join())
  const ended = await at.holdfast('run', 'k', '--store', store, '--wait', '0s', '--', 'echo', 'ran')
  expect(ended).toMatchObject({ code: 0, stdout: 'ran\n', stderr: '' })
}

it.each([
  ['etcd://HOSTS', () => EtcdServer.start()],
  ['nats://HOSTS/leases', () => NatsServer.start()],
  ['postgres://postgres@HOSTS/postgres', () => PostgresServer.start()],
])('%s runs a command although two hosts are unresponsive', async (url, start) => {
  const server = await start()
  onTestFinished(() => server.stop())
  await runBehindSilent(url, server)
})

describe('Redis', () => {
  let primary: RedisServer
  let sentinel: RedisServer
  let seed: RedisServer
  beforeAll(async () => {
    ;[primary, seed] = await Promise.all([RedisServer.start(), RedisServer.startSingleNodeCluster()])
    sentinel = await RedisServer.startSentinel(`sentinel monitor main ${HOST} ${primary.port} 1`)
  })
  afterAll(() => Promise.all([primary, sentinel, seed].map((server) => server?.stop())))

  it.each(['ioredis', 'redis'])('%s runs a command although two sentinels are unresponsive', (client) =>
    runBehindSilent('redis+sentinel://HOSTS/main', sentinel, client),
  )

  it.each(['ioredis', 'redis'])('%s runs a command although two seeds of a Cluster are unresponsive', (client) =>
    runBehindSilent('redis+cluster://HOSTS', seed, client),
  )

  it('a host counts as unresponsive only beside one that answers, and never if it refuses the connection', async () => {
    const ports = [await silentPort(primary), await freePort(), primary.port]
    const hosts = ports.map((port) => ({ host: HOST, port }))
    expect(await findUnresponsiveHosts(hosts, PROBE_GREETINGS.redis)).toEqual({
      silent: hosts.slice(0, 1),
      others: hosts.slice(1),
    })
    expect((await findUnresponsiveHosts(hosts.slice(0, 2), PROBE_GREETINGS.redis)).silent).toEqual([])
  })
})
