// Faults of a server during a hold, as data: the fault, and whether two clients can consider themselves the holder
// afterwards. They can when the server has lost the record of the lease.
import { createLeases, type Leases } from '../../../../src/index.js'
import { type RedisStore, redisStore } from '../../../../src/stores/redis/index.js'
import { type TcpProxy, tcpProxy } from '../../../../src/testing/proxy.js'
import { RedisServer, redisCli } from '../../../servers/redis.js'
import { realSleep, waitUntil } from '../../../servers/waiting.js'
import type { ClientKind, ConnectedClient } from '../clients.js'

export interface FaultRun {
  readonly title: string
  /** Whether two clients can consider themselves the holder at once. The register without a fence has to show it. */
  readonly overlap: boolean
  /** Arguments of the server. */
  readonly args?: readonly string[]
  /** The ttl of the first holder. Default 60,000, so that it learns of a loss only long after. */
  readonly ttlMs?: number
  readonly renewEveryMs?: number
  /** Causes the fault. Resolves when the next client can get the lease. `release` ends the first hold. */
  inject(world: FaultFixture, release: () => Promise<void>): Promise<void>
}

/** A server behind a proxy, and clients of one kind. */
export class FaultFixture {
  readonly server: RedisServer
  readonly proxy: TcpProxy
  /** The port at which new clients find the server. */
  port: number
  readonly #kind: ClientKind
  readonly #closing: (() => unknown)[] = []

  private constructor(server: RedisServer, proxy: TcpProxy, kind: ClientKind) {
    this.server = server
    this.proxy = proxy
    this.port = server.port
    this.#kind = kind
  }

  static async start(kind: ClientKind, args: readonly string[]): Promise<FaultFixture> {
    const server = await RedisServer.start(...args)
    return new FaultFixture(server, await tcpProxy({ port: server.port }), kind)
  }

  /** A client on this port. Default: the present port of the server. */
  async createLeases(port = this.port): Promise<Leases> {
    const { client, close } = await this.#connect(port)
    const leases = createLeases({ store: redisStore(client) })
    this.defer(async () => {
      leases.close({ drainMs: 0 }).catch(() => {})
      await close()
    })
    return leases
  }

  /** A store with a direct connection, to inspect leases. */
  async createStore(): Promise<RedisStore> {
    const { client, close } = await this.#connect(this.port)
    this.defer(close)
    return redisStore(client)
  }

  /** Gives up after 5 s, since a client may try for ever to connect to a server that was killed. */
  async #connect(port: number): Promise<ConnectedClient> {
    const connecting = this.#kind.standalone(port)
    const connected = await Promise.race([connecting, realSleep(5_000)])
    if (connected !== undefined) return connected
    connecting.then(
      ({ close }) => close(),
      () => {},
    )
    throw new Error(`no connection to port ${port}`)
  }

  sendCommand(...command: string[]): Promise<string> {
    return redisCli(this.server.port, ...command)
  }

  defer(close: () => unknown): void {
    this.#closing.push(close)
  }

  async close(): Promise<void> {
    for (const close of this.#closing.reverse()) await close()
    await this.proxy.close()
    await this.server.stop()
  }
}

/** Waits for a renewal: the ttl of the record is longer than a moment before. */
async function aRenewal({ server }: FaultFixture): Promise<void> {
  let before = Number.POSITIVE_INFINITY
  await waitUntil('a renewal', async () => {
    const leftMs = Number(await redisCli(server.port, 'pttl', 'holdfast:k'))
    const isRenewed = leftMs > before
    before = leftMs
    return isRenewed
  })
}

export const faultRuns: readonly FaultRun[] = [
  {
    title: 'the server restarts without its data',
    overlap: true,
    async inject({ server }) {
      await server.kill()
      await server.start()
    },
  },
  {
    title: 'FLUSHALL',
    overlap: true,
    async inject(world) {
      await world.sendCommand('flushall')
    },
  },
  {
    title: 'the server restarts with a dump from before the grant',
    overlap: true,
    args: ['--dbfilename', 'dump.rdb'],
    async inject(world) {
      // A dump without the record, as the server would have saved it before the grant.
      await world.sendCommand('del', 'holdfast:k')
      await world.sendCommand('save')
      await world.server.kill()
      await world.server.start()
    },
  },
  {
    title: 'the record is evicted at maxmemory',
    overlap: true,
    args: ['--maxmemory', '3mb', '--maxmemory-policy', 'allkeys-random'],
    async inject(world) {
      const fill = "for i = 1, 2000 do redis.call('SET', ARGV[1] .. ':' .. i, string.rep('x', 200)) end"
      for (let i = 0; (await world.sendCommand('exists', 'holdfast:k')) === '1'; i++) {
        await world.sendCommand('eval', fill, '0', String(i)).catch(() => {})
      }
    },
  },
  {
    title: 'a failover to a replica that lacks the grant',
    overlap: true,
    async inject(world) {
      // An empty server stands for a replica that was cut off before the grant.
      const replica = await RedisServer.start()
      world.defer(() => replica.stop())
      // Before the kill, so that no new client connects to the old server.
      world.port = replica.port
      await world.server.kill()
    },
  },
  {
    title: 'a failover to a replica that has the grant',
    overlap: false,
    ttlMs: 4_000,
    renewEveryMs: 1_000,
    async inject(world) {
      const replica = await RedisServer.start('--replicaof', '127.0.0.1', String(world.server.port))
      world.defer(() => replica.stop())
      await waitUntil('the record there', async () => (await redisCli(replica.port, 'exists', 'holdfast:k')) === '1')
      // Replication is asynchronous. If the replica lacked a confirmed renewal, the lease would expire there too early.
      world.proxy.hang()
      await world.sendCommand('set', 'last write', '')
      await waitUntil('all renewals there', async () => (await redisCli(replica.port, 'exists', 'last write')) === '1')
      world.port = replica.port
      await world.server.kill()
      await redisCli(replica.port, 'replicaof', 'no', 'one')
    },
  },
  {
    title: 'SCRIPT FLUSH 30 times',
    overlap: false,
    ttlMs: 10_000,
    renewEveryMs: 100,
    async inject(world, release) {
      for (let i = 0; i < 30; i++) await world.sendCommand('script', 'flush')
      await release()
    },
  },
  {
    title: 'the server is paused until the deadline has passed',
    overlap: false,
    ttlMs: 3_000,
    renewEveryMs: 500,
    async inject({ server }) {
      await server.freeze()
      await realSleep(3_500)
      server.thaw()
    },
  },
  {
    title: 'the network of the holder hangs until the deadline has passed',
    overlap: false,
    ttlMs: 3_000,
    renewEveryMs: 500,
    async inject({ proxy }) {
      proxy.hang()
      await realSleep(3_500)
      proxy.heal()
    },
  },
  {
    title: 'replies to renewals are lost for 1.5 s',
    overlap: false,
    ttlMs: 10_000,
    renewEveryMs: 200,
    async inject(world, release) {
      world.proxy.swallowReplies()
      await realSleep(1_500)
      world.proxy.heal()
      await release()
    },
  },
  {
    title: 'the reply to the release is lost',
    overlap: false,
    ttlMs: 10_000,
    async inject(world, release) {
      world.proxy.swallowReplies()
      await release()
      world.proxy.heal()
    },
  },
  {
    title: 'replies are lost on a connection that is cut again and again',
    overlap: false,
    ttlMs: 20_000,
    renewEveryMs: 200,
    async inject({ proxy }, release) {
      for (let i = 0; i < 6; i++) {
        if (i % 2 === 0) proxy.swallowReplies()
        await realSleep(150)
        proxy.cut()
        proxy.heal()
        await realSleep(150)
      }
      await release()
    },
  },
  {
    title: 'the primary is a replica for 1.5 s',
    overlap: false,
    ttlMs: 20_000,
    renewEveryMs: 200,
    async inject(world, release) {
      await world.sendCommand('replicaof', '127.0.0.1', '1')
      await realSleep(1_500)
      await world.sendCommand('replicaof', 'no', 'one')
      await aRenewal(world)
      await release()
    },
  },
  {
    title: 'the server restarts with all its data, and loads it for a second',
    overlap: false,
    args: ['--appendonly', 'no', '--dbfilename', 'dump.rdb', '--key-load-delay', '1000'],
    ttlMs: 20_000,
    renewEveryMs: 500,
    async inject(world, release) {
      await world.sendCommand('eval', "for i = 1, 1000 do redis.call('SET', 'filler' .. i, 'x') end", '0')
      await world.sendCommand('save')
      await world.server.kill()
      await world.server.start()
      await waitUntil(
        'all its data',
        async () => !(await world.sendCommand('exists', 'holdfast:k')).includes('LOADING'),
      )
      await aRenewal(world)
      await release()
    },
  },
]
