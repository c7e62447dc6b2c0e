// The faults that fault-runs.test.ts injects while a client holds the key `k`. Each entry says whether two clients can
// consider themselves the holder afterwards, which happens when the server has lost the record of the lease.
import { createLeases, type Leases } from '../../../../src/index.js'
import { type RedisStore, redisStore } from '../../../../src/stores/redis/index.js'
import { type TcpProxy, tcpProxy } from '../../../../src/testing/proxy.js'
import { RedisServer, redisCli } from '../../../servers/redis.js'
import { realSleep, waitUntil } from '../../../servers/waiting.js'
import type { ClientKind, ConnectedClient } from '../clients.js'

export interface FaultRun {
  readonly title: string
  /** Whether two clients can consider themselves the holder at once. The unfenced register must then show it. */
  readonly overlap: boolean
  /** The server's command-line arguments. */
  readonly args?: readonly string[]
  /** The TTL of the first holder. Default 60,000, so that it does not notice a loss for a long time. */
  readonly ttlMs?: number
  readonly renewEveryMs?: number
  /** Causes the fault, and resolves when the next client can get the lease. `release` releases the first lease. */
  inject(fixture: FaultFixture, release: () => Promise<void>): Promise<void>
}

/** A server with a proxy in front of it. All clients that the fixture creates use the same driver. */
export class FaultFixture {
  readonly server: RedisServer
  readonly proxy: TcpProxy
  /** The port that new clients connect to. A failover changes it. */
  port: number
  readonly #clientKind: ClientKind
  readonly #cleanups: (() => unknown)[] = []

  private constructor(server: RedisServer, proxy: TcpProxy, kind: ClientKind) {
    this.server = server
    this.proxy = proxy
    this.port = server.port
    this.#clientKind = kind
  }

  static async start(kind: ClientKind, args: readonly string[]): Promise<FaultFixture> {
    const server = await RedisServer.start(...args)
    return new FaultFixture(server, await tcpProxy({ port: server.port }), kind)
  }

  /** Connects a client, by default directly to the current server. */
  async createLeases(port = this.port): Promise<Leases> {
    const { client, close } = await this.#connect(port)
    const leases = createLeases({ store: redisStore(client, { allowEviction: true }) })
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

  /** Gives up after 5 s, since a client may try forever to connect to a server that was killed. */
  async #connect(port: number): Promise<ConnectedClient> {
    const connecting = this.#clientKind.standalone(port)
    const connected = await Promise.race([connecting, realSleep(5_000)])
    if (connected !== undefined) return connected

    // Closes the connection if it is established after all.
    connecting.then(
      ({ close }) => close(),
      () => {},
    )
    throw new Error(`no connection to port ${port}`)
  }

  sendCommand(...command: string[]): Promise<string> {
    return redisCli(this.server.port, ...command)
  }

  /** Registers a cleanup. `close` runs the cleanups in reverse order. */
  defer(cleanup: () => unknown): void {
    this.#cleanups.push(cleanup)
  }

  async close(): Promise<void> {
    for (const cleanup of this.#cleanups.reverse()) await cleanup()
    await this.proxy.close()
    await this.server.stop()
  }
}

/** Waits until the record's TTL in Redis grows between two polls, which only a renewal causes. */
async function waitForRenewal({ server }: FaultFixture): Promise<void> {
  let previousMs = Number.POSITIVE_INFINITY
  await waitUntil('a renewal', async () => {
    const remainingMs = Number(await redisCli(server.port, 'pttl', 'holdfast:k'))
    const isRenewed = remainingMs > previousMs
    previousMs = remainingMs
    return isRenewed
  })
}

/** Keeps the holder from reconnecting, because it would then learn of a loss, perhaps before the next holder writes. */
async function restartUnnoticed({ server, proxy }: FaultFixture): Promise<void> {
  proxy.hang()
  await server.kill()
  await server.start()
}

export const faultRuns: readonly FaultRun[] = [
  {
    title: 'the server restarts without its data',
    overlap: true,
    inject: restartUnnoticed,
  },
  {
    title: 'FLUSHALL deletes the record',
    overlap: true,
    async inject(fixture) {
      await fixture.sendCommand('flushall')
    },
  },
  {
    title: 'the server restarts with a dump from before the grant',
    overlap: true,
    args: ['--dbfilename', 'dump.rdb'],
    async inject(fixture) {
      // Saves a dump without the record, as the server would have done before the grant.
      await fixture.sendCommand('del', 'holdfast:k')
      await fixture.sendCommand('save')

      await restartUnnoticed(fixture)
    },
  },
  {
    title: 'the record is evicted at maxmemory',
    overlap: true,
    // With this policy, a full server evicts random keys, so filling it eventually evicts the record.
    args: ['--maxmemory', '3mb', '--maxmemory-policy', 'allkeys-random'],
    async inject(fixture) {
      const fillScript = "for i = 1, 2000 do redis.call('SET', ARGV[1] .. ':' .. i, string.rep('x', 200)) end"
      for (let i = 0; (await fixture.sendCommand('exists', 'holdfast:k')) === '1'; i++) {
        await fixture.sendCommand('eval', fillScript, '0', String(i)).catch(() => {})
      }
    },
  },
  {
    title: 'a failover promotes a replica that is missing the grant',
    overlap: true,
    async inject(fixture) {
      // An empty server stands in for a replica that was partitioned before the grant.
      const replica = await RedisServer.start()
      fixture.defer(() => replica.stop())

      // The port changes before the kill, so that no new client connects to the old server.
      fixture.port = replica.port
      await fixture.server.kill()
    },
  },
  {
    title: 'a failover promotes a replica that has the grant',
    overlap: false,
    ttlMs: 4_000,
    renewEveryMs: 1_000,
    async inject(fixture) {
      const replica = await RedisServer.start('--replicaof', '127.0.0.1', String(fixture.server.port))
      fixture.defer(() => replica.stop())
      await waitUntil(
        'the record on the replica',
        async () => (await redisCli(replica.port, 'exists', 'holdfast:k')) === '1',
      )

      // Replication is asynchronous. If the replica missed a confirmed renewal, the lease would expire there too early.
      // So block further renewals, and wait until a later write has been replicated.
      fixture.proxy.hang()
      await fixture.sendCommand('set', 'last write', '')
      await waitUntil(
        'all renewals on the replica',
        async () => (await redisCli(replica.port, 'exists', 'last write')) === '1',
      )

      fixture.port = replica.port
      await fixture.server.kill()
      await redisCli(replica.port, 'replicaof', 'no', 'one')
    },
  },
  {
    title: 'SCRIPT FLUSH runs 30 times',
    overlap: false,
    ttlMs: 10_000,
    renewEveryMs: 100,
    async inject(fixture, release) {
      for (let i = 0; i < 30; i++) await fixture.sendCommand('script', 'flush')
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
    title: "the holder's network hangs until the deadline has passed",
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
    async inject(fixture, release) {
      fixture.proxy.swallowReplies()
      await realSleep(1_500)
      fixture.proxy.heal()
      await release()
    },
  },
  {
    title: 'the reply to the release is lost',
    overlap: false,
    ttlMs: 10_000,
    async inject(fixture, release) {
      fixture.proxy.swallowReplies()
      await release()
      fixture.proxy.heal()
    },
  },
  {
    title: 'the connection is reset repeatedly, and loses replies',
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
    title: 'the primary is demoted to a replica for 1.5 s',
    overlap: false,
    ttlMs: 20_000,
    renewEveryMs: 200,
    async inject(fixture, release) {
      // No primary listens on port 1, so the server keeps its data, but rejects writes.
      await fixture.sendCommand('replicaof', '127.0.0.1', '1')
      await realSleep(1_500)
      await fixture.sendCommand('replicaof', 'no', 'one')

      await waitForRenewal(fixture)
      await release()
    },
  },
  {
    title: 'the server restarts with all its data, and takes a second to load it',
    overlap: false,
    // `key-load-delay` is in µs, so the 1,000 filler keys take a second to load from the dump.
    args: ['--appendonly', 'no', '--dbfilename', 'dump.rdb', '--key-load-delay', '1000'],
    ttlMs: 20_000,
    renewEveryMs: 500,
    async inject(fixture, release) {
      await fixture.sendCommand('eval', "for i = 1, 1000 do redis.call('SET', 'filler' .. i, 'x') end", '0')
      await fixture.sendCommand('save')

      await fixture.server.kill()
      await fixture.server.start()
      await waitUntil(
        'the server to load its data',
        async () => !(await fixture.sendCommand('exists', 'holdfast:k')).includes('LOADING'),
      )

      await waitForRenewal(fixture)
      await release()
    },
  },
]
