// Helpers for tests of a quorum on real Redis masters. Each client reaches each master through its own proxy.
import { afterAll, beforeAll, expect } from 'vitest'
import { createLeases, type Grant, HoldfastError, type LeaseStore, systemClock } from '../../../src/index.js'
import { type QuorumStoreOptions, quorumStore } from '../../../src/stores/quorum/index.js'
import { type RedisFence, redisFence, redisStore } from '../../../src/stores/redis/index.js'
import { type TcpProxy, tcpProxy } from '../../../src/testing/proxy.js'
import {
  findOverlappingHolders,
  findStaleWrites,
  findTokenRegressions,
  type HoldingPeriod,
  type RegisterWrite,
  type TimedGrant,
} from '../../faults/checkers.js'
import { RedisServer, redisCli } from '../../servers/redis.js'
import { realSleep } from '../../servers/waiting.js'
import { type ConnectedClient, getClientKind } from '../redis/clients.js'
import { HOUR_MS, makeAcquireRequest } from '../redis/harness.js'
import { connectAll, Masters } from './masters.js'
import type { QuorumFactory } from './virtual-quorum.js'

/** Options of a client whose TTL and timeouts never pass during a test. */
export const LONG_TIMEOUTS = { closeStore: false, ttlMs: HOUR_MS, callTimeoutMs: 60_000 } as const

/** The connections of one process: a proxy and a store for each node. */
export interface QuorumConnection {
  readonly store: LeaseStore
  readonly nodes: readonly LeaseStore[]
  readonly proxies: readonly TcpProxy[]
}

/** Masters and their connections for the tests of one `describe`. All are closed afterwards. */
export class QuorumFixture {
  #masters: Masters | undefined
  readonly #cleanups: (() => unknown)[] = []

  /** Starts `count` masters, which all tests of the enclosing `describe` share. */
  static forSuite(count: number): QuorumFixture {
    const fixture = new QuorumFixture()
    beforeAll(async () => {
      fixture.#masters = await Masters.start(count)
    })
    afterAll(async () => {
      for (const close of fixture.#cleanups.reverse()) await close()
      await fixture.#masters?.stop()
    })
    return fixture
  }

  get masters(): Masters {
    if (this.#masters === undefined) throw new Error('the masters have not been started')
    return this.#masters
  }

  /**
   * Connects a quorum to all masters (or to those of `ports`), each through a new proxy. The node timeout is long, so
   * that a busy machine does not trigger it. Tests that need a timeout set their own.
   */
  async connect(
    options: QuorumStoreOptions = {},
    ports = this.masters.ports,
    createQuorum: QuorumFactory = quorumStore,
  ) {
    const proxies = await Promise.all(ports.map((port) => tcpProxy({ port })))
    const connected = await connectAll(
      getClientKind('ioredis 6'),
      proxies.map(({ port }) => port),
    )
    const nodes = connected.map(({ client }) => redisStore(client))
    const store = createQuorum(nodes, { nodeTimeoutMs: 10_000, ...options })

    this.#cleanups.push(async () => {
      await store.close()
      await Promise.all(connected.map(({ close }) => close()))
      await Promise.all(proxies.map((proxy) => proxy.close()))
    })
    return { store, nodes, proxies } satisfies QuorumConnection
  }

  /** Stores on the masters without proxies, for reading their records. */
  async connectDirectly(ports = this.masters.ports): Promise<LeaseStore[]> {
    const connected = await connectAll(getClientKind('ioredis 6'), ports)
    this.#cleanups.push(() => Promise.all(connected.map(({ close }) => close())))
    return connected.map(({ client }) => redisStore(client))
  }
}

/**
 * Two write logs on a separate server, as the resource that a lease protects. The `fenced` register rejects stale
 * tokens, and the `plain` one accepts every write.
 */
export class Registers {
  readonly #server: RedisServer
  readonly #connected: ConnectedClient
  readonly #fence: RedisFence

  private constructor(server: RedisServer, connected: ConnectedClient) {
    this.#server = server
    this.#connected = connected
    this.#fence = redisFence(connected.client)
  }

  static async start(): Promise<Registers> {
    const server = await RedisServer.start()
    const registers = new Registers(server, await getClientKind('ioredis 6').standalone(server.port))
    await registers.#fence.install()
    return registers
  }

  /** Writes to the plain register, and then to the fenced one. Throws if the fence rejects the token. */
  async write(grant: Grant): Promise<void> {
    const line = `${grant.token} ${grant.holder}`
    await redisCli(this.#server.port, 'rpush', `plain of ${grant.key}`, line)
    const script = "return redis.call('RPUSH', KEYS[1], ARGV[1])"
    await this.#fence.run(grant, { script, keys: [`fenced of ${grant.key}`], args: [line] })
  }

  /** Returns the writes of the plain register and then those of the fenced one, each in their order. */
  async readWrites(key: string): Promise<RegisterWrite[]> {
    const writes: RegisterWrite[] = []
    for (const register of ['plain', 'fenced']) {
      const lines = (await redisCli(this.#server.port, 'lrange', `${register} of ${key}`, '0', '-1')).split('\n')
      for (const line of lines.filter(Boolean)) {
        const [token = '', holder = ''] = line.split(/ (.*)/)
        writes.push({ register, token: Number(token), holder })
      }
    }
    return writes
  }

  async stop(): Promise<void> {
    await this.#connected.close()
    await this.#server.stop()
  }
}

/** The history of one key in several processes, for the checkers. */
export interface LeaseHistory {
  readonly periods: HoldingPeriod[]
  readonly grants: TimedGrant[]
  /** The tokens of leases that ended before their write was answered. Only the fence orders such a write. */
  readonly lateTokens: number[]
}

/** Until the signal aborts, keeps acquiring the key and writing to the registers. Records each lease in `history`. */
export async function runLeaseWorker(
  key: string,
  holder: string,
  store: LeaseStore,
  registers: Registers,
  history: LeaseHistory,
  signal: AbortSignal,
  options: { ttlMs: number; holdMs: number },
): Promise<void> {
  const leases = createLeases({ store, closeStore: false, holder, ttlMs: options.ttlMs })
  const nowUs = () => systemClock.monoMs() * 1_000

  while (!signal.aborted) {
    const askedUs = nowUs()
    try {
      const lease = await leases.acquire(key, { waitMs: 2_000, signal })
      const { token } = lease
      history.grants.push({ granted: key, token, holder, askedUs, answeredUs: nowUs() })

      const fromUs = nowUs()
      await registers.write(lease.grant).finally(() => lease.held || history.lateTokens.push(token))

      const releaseAtMs = systemClock.monoMs() + options.holdMs
      let untilUs: number | undefined
      // The time is read first, so that a stall cannot extend the period beyond the lease.
      for (let atUs = nowUs(); lease.held && atUs < releaseAtMs * 1_000; atUs = nowUs()) {
        untilUs = atUs
        await realSleep(1)
      }
      if (untilUs !== undefined) history.periods.push({ token, holder, fromUs, untilUs })
      await lease.release()
    } catch (error) {
      if (!(error instanceof HoldfastError) && !signal.aborted) throw error
    }
  }
  await leases.close({ drainMs: 1_000 })
}

/** Checks that leases did not overlap, that tokens rose, and that the fence admitted no smaller token. */
export async function expectSafeHistory(key: string, history: LeaseHistory, registers: Registers): Promise<void> {
  const { periods, grants, lateTokens } = history
  expect(findOverlappingHolders(periods)).toEqual([])
  expect(findTokenRegressions(grants)).toEqual([])

  const writes = await registers.readWrites(key)
  expect(findStaleWrites(writes, 'fenced')).toEqual([])
  const writesUnderLease = writes.filter(({ token }) => !lateTokens.includes(token))
  expect(findStaleWrites(writesUnderLease, 'plain')).toEqual([])
}

/** Acquires a key that must be free, and returns the token. */
export async function acquireOrThrow(store: LeaseStore, key: string, claim: string, ttlMs = HOUR_MS): Promise<number> {
  const answer = await store.acquire(makeAcquireRequest(key, claim, { ttlMs }))
  if (answer.is !== 'granted') throw new Error(`not granted: ${JSON.stringify(answer)}`)
  return answer.token
}

/** The claim that holds the key on each node, or undefined where the key is free. */
export const readClaims = (nodes: readonly LeaseStore[], key: string): Promise<(string | undefined)[]> =>
  Promise.all(
    nodes.map(async (node) => {
      const record = await node.inspect(key)
      return record?.state === 'held' ? record.claim : undefined
    }),
  )
