// The fixture and the checks for the cases that describe known pitfalls of Redis locks. Each case runs on its own real
// server. Holdfast must pass it, and a typical home-made lock (naive.ts) must fail it with the case's `naiveError`.
import { createLeases } from '../../../../src/index.js'
import type { LeaseStore } from '../../../../src/protocol/contract.js'
import { type RedisClient, redisStore } from '../../../../src/stores/redis/index.js'
import { type TcpProxy, tcpProxy } from '../../../../src/testing/proxy.js'
import { type RedisCluster, RedisServer } from '../../../servers/redis.js'
import { realSleep } from '../../../servers/waiting.js'
import type { ClientKind } from '../clients.js'

/** Enough for a step on a busy machine, and less than the TTLs that a case must not wait for. */
const STEP_TIMEOUT_MS = 30_000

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
  /** How a naive client waits. Holdfast ignores this option. */
  wait?: 'by polling' | 'for a message' | 'in a queue'
}

/** The part of a lock library's API that the cases use. */
export interface CaseClient {
  acquire(key: string, options?: CaseOptions): Promise<CaseLease>
  hold<T>(key: string, options: CaseOptions, work: (lease: CaseLease) => T | PromiseLike<T>): Promise<T>
  close(): unknown
}

export interface Address {
  /** The port for commands. */
  readonly port: number
  /** The port for the connection that receives wake-ups. Default: `port`. */
  readonly listenPort?: number
  /** The timeout of one command. Default: the client's own. */
  readonly callTimeoutMs?: number
}

/** The state of a key, read directly from the server. */
export interface KeyState {
  readonly held: boolean
  readonly remainingMs: number
}

/** A lock library under test: Holdfast or the naive lock. */
export interface LockLibrary {
  readonly name: string
  /**
   * How long a case waits for an event that must happen long before a TTL expires. With the naive client, the event
   * never happens, so a short wait is enough.
   */
  readonly waitLimitMs: number
  /** Returns the Redis key in which the library stores the lock `key`. */
  redisKey(key: string): string
  connect(address: Address): Promise<CaseClient>
  connectCluster(cluster: RedisCluster): Promise<CaseClient>
  inspect(address: Address, key: string): Promise<KeyState>
}

export interface ServerCase {
  readonly title: string
  /** Matches the error with which the naive client fails. */
  readonly naiveError: RegExp
  run(fixture: CaseFixture): Promise<void>
}

/** A case that needs a Cluster. */
export interface ClusterCase extends Omit<ServerCase, 'run'> {
  run(client: CaseClient): Promise<void>
}

export type Outcome<T> = { readonly value: T; readonly error?: undefined } | { readonly error: Error }

/** The server of a case, and its clients and proxies. */
export class CaseFixture {
  readonly server: RedisServer
  readonly #library: LockLibrary
  readonly #resources: { close(): unknown }[] = []

  private constructor(server: RedisServer, library: LockLibrary) {
    this.server = server
    this.#library = library
  }

  static async runCase({ run }: ServerCase, library: LockLibrary): Promise<void> {
    const fixture = new CaseFixture(await RedisServer.start(), library)
    try {
      await run(fixture)
    } finally {
      for (const resource of fixture.#resources.reverse()) await resource.close()
      await fixture.server.stop()
    }
  }

  /** Connects a client, by default directly to the server. */
  async connect(address: Partial<Address> = {}): Promise<CaseClient> {
    const client = await this.#library.connect({ port: this.server.port, ...address })
    this.#resources.push(client)
    return client
  }

  async startProxy(): Promise<TcpProxy> {
    const proxy = await tcpProxy({ port: this.server.port })
    this.#resources.push(proxy)
    return proxy
  }

  inspect(key: string): Promise<KeyState> {
    return this.#library.inspect({ port: this.server.port }, key)
  }

  get waitLimitMs(): number {
    return this.#library.waitLimitMs
  }

  /** Waits until the key's remaining time on the server rises, which shows a renewal. */
  async waitForRenewal(key: string, failureMessage: string): Promise<void> {
    let previousRemainingMs = Number.POSITIVE_INFINITY
    const isRenewed = async () => {
      const { remainingMs } = await this.inspect(key)
      const hasRisen = remainingMs > previousRemainingMs
      previousRemainingMs = remainingMs
      return hasRisen
    }
    await expectEventually(failureMessage, isRenewed, this.waitLimitMs)
  }

  redisKey(key: string): string {
    return this.#library.redisKey(key)
  }
}

/** Holdfast with one of the Redis clients. */
export function createHoldfastLibrary(kind: ClientKind): LockLibrary {
  const createClient = (client: RedisClient, close: () => unknown, callTimeoutMs?: number): CaseClient => {
    const leases = createLeases({
      store: redisStore(client),
      waitMs: STEP_TIMEOUT_MS,
      ...(callTimeoutMs === undefined ? undefined : { callTimeoutMs }),
    })

    const withoutWait = ({ wait: _, ...options }: CaseOptions = {}) => options
    return {
      acquire: (key, options) => leases.acquire(key, withoutWait(options)),
      hold: (key, options, work) => leases.hold(key, withoutWait(options), work),
      async close() {
        leases.close({ drainMs: 0 }).catch(() => {})
        await close()
      },
    }
  }

  return {
    name: `Holdfast, ${kind.name}`,
    waitLimitMs: STEP_TIMEOUT_MS,
    redisKey: (key) => `holdfast:${key}`,
    async connect({ port, listenPort, callTimeoutMs }) {
      const { client, close } = await kind.standalone(port)
      if (listenPort !== undefined) kind.routeWakeUpsThrough(client, listenPort)
      return createClient(client, close, callTimeoutMs)
    },
    async connectCluster(cluster) {
      const { client, close } = await kind.cluster(cluster)
      return createClient(client, close)
    },
    async inspect({ port }, key) {
      const { client, close } = await kind.standalone(port)
      const record = await (redisStore(client) as LeaseStore).inspect(key)
      await close()
      return { held: record?.state === 'held', remainingMs: record?.remainingMs ?? 0 }
    },
  }
}

export function fail(failureMessage: string): never {
  throw new Error(failureMessage)
}

export function expectThat(condition: unknown, failureMessage: string): asserts condition {
  if (!condition) fail(failureMessage)
}

/** Returns the value or the error of a promise. Fails the case if the promise does not settle within `withinMs`. */
export async function settleWithin<T>(
  promise: PromiseLike<T>,
  withinMs = STEP_TIMEOUT_MS,
  timeoutMessage = `no answer within ${withinMs} ms`,
): Promise<Outcome<T>> {
  const settled = Promise.resolve(promise).then(
    (value) => ({ value }),
    (error: Error) => ({ error }),
  )
  return (await Promise.race([settled, realSleep(withinMs)])) ?? fail(timeoutMessage)
}

/** Waits until `condition` holds, and otherwise fails the case with `failureMessage`. */
export async function expectEventually(
  failureMessage: string,
  condition: () => Promise<boolean> | boolean,
  withinMs = STEP_TIMEOUT_MS,
): Promise<void> {
  const deadlineMs = performance.now() + withinMs
  while (!(await condition())) {
    if (performance.now() > deadlineMs) fail(failureMessage)
    await realSleep(10)
  }
}
