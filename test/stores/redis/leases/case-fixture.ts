// Known pitfalls of Redis locks, as data. Each case runs on a real server of its own: Holdfast must pass it, and a lock
// as people write it themselves (naive.ts) must fail it for the reason that the case names.
import { createLeases } from '../../../../src/index.js'
import type { LeaseStore } from '../../../../src/protocol/contract.js'
import { type RedisClient, redisStore } from '../../../../src/stores/redis/index.js'
import { type TcpProxy, tcpProxy } from '../../../../src/testing/proxy.js'
import { type RedisCluster, RedisServer } from '../../../servers/redis.js'
import { realSleep } from '../../../servers/waiting.js'
import type { ClientKind } from '../clients.js'

/** Enough for a step on a busy machine, and less than the ttls that a case must not wait for. */
const PATIENT_MS = 30_000

export interface CaseLease {
  readonly token: number
  readonly held: boolean
  readonly remainingMs: number
  readonly signal: AbortSignal
  renew(): Promise<void>
  release(): Promise<unknown>
}

export interface CaseOptions {
  ttlMs?: number
  waitMs?: number
  renewEveryMs?: number
  renew?: boolean
  signal?: AbortSignal
  /** How a naive client waits. Holdfast has one way. */
  wait?: 'by polling' | 'for a message' | 'in a queue'
}

export interface CaseClient {
  acquire(key: string, options?: CaseOptions): Promise<CaseLease>
  hold<T>(key: string, options: CaseOptions, work: (lease: CaseLease) => T | PromiseLike<T>): Promise<T>
  close(): unknown
}

export interface Address {
  /** Where commands go. */
  readonly port: number
  /** Where the connection for wake-ups goes; default the same. */
  readonly listenPort?: number
  /** Timeout of one command. Default: that of the client. */
  readonly callTimeoutMs?: number
}

/** The state of a key, read directly from the server. */
export interface KeyState {
  readonly held: boolean
  readonly remainingMs: number
}

/** Makes clients of one library. */
export interface LockLibrary {
  readonly name: string
  /**
   * How long a case waits for what must happen long before a ttl expires. It never happens with the naive client, so a
   * short wait is enough there.
   */
  readonly waitLimitMs: number
  /** The key in Redis. */
  redisKey(key: string): string
  connect(address: Address): Promise<CaseClient>
  connectCluster(cluster: RedisCluster): Promise<CaseClient>
  inspect(address: Address, key: string): Promise<KeyState>
}

export interface ServerCase {
  readonly title: string
  /** Matches the error with which the naive client fails. */
  readonly naiveError: RegExp
  run(stage: CaseFixture): Promise<void>
}

/** A case that needs a Cluster. */
export interface ClusterCase extends Omit<ServerCase, 'run'> {
  run(client: CaseClient): Promise<void>
}

export type Outcome<T> = { readonly value: T; readonly error?: undefined } | { readonly error: Error }

/** The server of a case, and its clients and proxies. */
export class CaseFixture {
  readonly server: RedisServer
  readonly #maker: LockLibrary
  readonly #closing: { close(): unknown }[] = []

  private constructor(server: RedisServer, maker: LockLibrary) {
    this.server = server
    this.#maker = maker
  }

  static async runCase({ run }: ServerCase, maker: LockLibrary): Promise<void> {
    const stage = new CaseFixture(await RedisServer.start(), maker)
    try {
      await run(stage)
    } finally {
      for (const thing of stage.#closing.reverse()) await thing.close()
      await stage.server.stop()
    }
  }

  /** A client, by default with a direct connection to the server. */
  async connect(address: Partial<Address> = {}): Promise<CaseClient> {
    const client = await this.#maker.connect({ port: this.server.port, ...address })
    this.#closing.push(client)
    return client
  }

  async startProxy(): Promise<TcpProxy> {
    const proxy = await tcpProxy({ port: this.server.port })
    this.#closing.push(proxy)
    return proxy
  }

  inspect(key: string): Promise<KeyState> {
    return this.#maker.inspect({ port: this.server.port }, key)
  }

  get waitLimitMs(): number {
    return this.#maker.waitLimitMs
  }

  /** Waits until the server shows that the key has been renewed. `why`: the error when it does not. */
  async waitForRenewal(key: string, why: string): Promise<void> {
    let beforeMs = Number.POSITIVE_INFINITY
    const isRenewed = async () => {
      const { remainingMs } = await this.inspect(key)
      const hasRisen = remainingMs > beforeMs
      beforeMs = remainingMs
      return hasRisen
    }
    await expectEventually(why, isRenewed, this.waitLimitMs)
  }

  redisKey(key: string): string {
    return this.#maker.redisKey(key)
  }
}

/** Holdfast with one of the Redis clients. */
export function createHoldfastLibrary(kind: ClientKind): LockLibrary {
  const make = (client: RedisClient, close: () => unknown, callTimeoutMs?: number): CaseClient => {
    const leases = createLeases({
      store: redisStore(client),
      waitMs: PATIENT_MS,
      ...(callTimeoutMs === undefined ? undefined : { callTimeoutMs }),
    })
    const plain = ({ wait: _, ...options }: CaseOptions = {}) => options
    return {
      acquire: (key, options) => leases.acquire(key, plain(options)),
      hold: (key, options, work) => leases.hold(key, plain(options), work),
      async close() {
        leases.close({ drainMs: 0 }).catch(() => {})
        await close()
      },
    }
  }
  return {
    name: `Holdfast, ${kind.name}`,
    waitLimitMs: PATIENT_MS,
    redisKey: (key) => `holdfast:${key}`,
    async connect({ port, listenPort, callTimeoutMs }) {
      const { client, close } = await kind.standalone(port)
      if (listenPort !== undefined) kind.routeWakeUpsThrough(client, listenPort)
      return make(client, close, callTimeoutMs)
    },
    async connectCluster(cluster) {
      const { client, close } = await kind.cluster(cluster)
      return make(client, close)
    },
    async inspect({ port }, key) {
      const { client, close } = await kind.standalone(port)
      const record = await (redisStore(client) as LeaseStore).inspect(key)
      await close()
      return { held: record?.state === 'held', remainingMs: record?.remainingMs ?? 0 }
    },
  }
}

/** Fails the case, for this reason. */
export function fail(why: string): never {
  throw new Error(why)
}

export function expectThat(condition: unknown, why: string): asserts condition {
  if (!condition) fail(why)
}

/** The outcome of a promise that must settle within `withinMs`. */
export async function settleWithin<T>(
  promise: PromiseLike<T>,
  withinMs = PATIENT_MS,
  late = `no answer within ${withinMs} ms`,
): Promise<Outcome<T>> {
  const settled = Promise.resolve(promise).then(
    (value) => ({ value }),
    (error: Error) => ({ error }),
  )
  return (await Promise.race([settled, realSleep(withinMs)])) ?? fail(late)
}

/** Waits until a condition holds. `why`: the error when it does not. */
export async function expectEventually(
  why: string,
  condition: () => Promise<boolean> | boolean,
  withinMs = PATIENT_MS,
): Promise<void> {
  const untilMs = performance.now() + withinMs
  while (!(await condition())) {
    if (performance.now() > untilMs) fail(why)
    await realSleep(10)
  }
}
