// A quorum of memory stores in virtual time. Each client has its own connection to each server, so a test can delay or
// lose the requests of one client to one node. Unless a test names another key, all calls use the key 'k'.
//
// A node's grant to a claim is a vote, and a claim holds the lease once it has the votes of a majority.
import { expect } from 'vitest'
import type {
  AcquireRequest,
  CallOptions,
  Granted,
  LeaseRecord,
  LeaseStore,
  Refused,
} from '../../../src/protocol/contract.js'
import { memoryStore } from '../../../src/stores/memory/index.js'
import { type QuorumStoreOptions, quorumStore } from '../../../src/stores/quorum/index.js'
import { type FaultyStore, faultyStore, seededRandom, VirtualClock } from '../../../src/testing/index.js'
import { withoutTimeouts } from '../../locks/fixture.js'

/** Builds a quorum from its nodes: `quorumStore`, or a naive quorum that is expected to fail the test. */
export type QuorumFactory = (stores: readonly LeaseStore[], options: QuorumStoreOptions) => LeaseStore

export const TTL_MS = 10_000
export const NODE_TIMEOUT_MS = 100

/** A server that can lose its data. */
export class VirtualServer {
  readonly id: string
  readonly #clock: VirtualClock
  #inner: LeaseStore
  #startedAtMs: number

  constructor(id: string, clock: VirtualClock) {
    this.id = id
    this.#clock = clock
    this.#inner = memoryStore({ clock })
    // Long enough ago that `waitAfterLossMs` does not treat the server as restarted.
    this.#startedAtMs = clock.monoMs() - 10 * TTL_MS
  }

  restartEmpty(): void {
    this.#inner = memoryStore({ clock: this.#clock })
    this.#startedAtMs = this.#clock.monoMs()
  }

  /** Returns a connection without faults, which keeps working after a restart. */
  connect(): LeaseStore {
    const inner = () => this.#inner
    return {
      name: this.id,
      contract: 1,
      capabilities: inner().capabilities,
      acquire: (request) => inner().acquire(request),
      renew: (leases) => inner().renew(leases),
      release: (grant) => inner().release(grant),
      withdraw: (key, claim) => inner().withdraw(key, claim),
      inspect: (key) => inner().inspect(key),
      list: (options) => inner().list(options),
      revoke: (key, options) => inner().revoke(key, options),
      close: async () => {},
      serverId: async () => this.id,
      keptForMs: async () => this.#clock.monoMs() - this.#startedAtMs,
    }
  }

  inspect(key = 'k'): Promise<LeaseRecord | null> {
    return this.#inner.inspect(key)
  }

  /** The claim that holds the key on this server. */
  async holder(key = 'k'): Promise<string | undefined> {
    const record = await this.inspect(key)
    return record?.state === 'held' ? record.claim : undefined
  }
}

export interface ClientOptions extends QuorumStoreOptions {
  /** Whether requests are still answered after their timeout. Default: their connection is dropped. */
  answersLate?: boolean
}

/** One process, with a faulty connection to each server and a quorum store on top of those connections. */
export class VirtualClient {
  readonly connections: readonly FaultyStore[]
  readonly store: LeaseStore
  readonly #clock: VirtualClock

  constructor(
    servers: readonly VirtualServer[],
    clock: VirtualClock,
    createQuorum: QuorumFactory,
    clientOptions: ClientOptions,
  ) {
    const { answersLate = false, ...options } = clientOptions
    this.#clock = clock
    this.connections = servers.map((server) => faultyStore(server.connect(), { clock }))
    this.store = createQuorum(answersLate ? this.connections.map(withoutTimeouts) : this.connections, {
      clock,
      nodeTimeoutMs: NODE_TIMEOUT_MS,
      closeStores: false,
      ...options,
    })
  }

  makeAcquireRequest(claim: string, overrides: Partial<AcquireRequest> = {}): AcquireRequest {
    return { key: 'k', claim, holder: `holder of ${claim}`, ttlMs: TTL_MS, ...overrides }
  }

  /** Advances the clock until the promise settles. Returns its value or error, and how long it took. */
  async advanceUntilSettled<T>(promise: Promise<T>): Promise<{ answer: T | Error; tookMs: number }> {
    const startMs = this.#clock.monoMs()
    const valueOrError = promise.catch((error: Error) => error)
    const answer = await this.#clock.advanceUntil(valueOrError)
    return { answer, tookMs: this.#clock.monoMs() - startMs }
  }

  /** Returns an error instead of throwing it. */
  async acquire(
    claim: string,
    overrides: Partial<AcquireRequest> = {},
    call?: CallOptions,
  ): Promise<Granted | Refused | Error> {
    return (await this.advanceUntilSettled(this.store.acquire(this.makeAcquireRequest(claim, overrides), call))).answer
  }

  async acquireOrThrow(claim: string, overrides: Partial<AcquireRequest> = {}): Promise<Granted> {
    const answer = await this.acquire(claim, overrides)
    if (answer instanceof Error || answer.is !== 'granted') throw new Error(`not granted: ${formatAnswer(answer)}`)
    return answer
  }

  /** Returns the outcome as a string, such as 'renewed' or 'lost: revoked'. */
  async renew(claim: string): Promise<string> {
    const { answer } = await this.advanceUntilSettled(this.store.renew([{ key: 'k', claim, ttlMs: TTL_MS }]))
    if (answer instanceof Error) throw answer
    const outcome = answer[0]
    return outcome?.is === 'lost' ? `lost: ${outcome.reason}` : (outcome?.is ?? 'nothing')
  }

  /** Returns the outcome as a string, such as 'released'. Nodes go by the claim, so the token is arbitrary. */
  async release(claim: string): Promise<string> {
    const grant = { key: 'k', claim, token: 1, holder: claim }
    const { answer } = await this.advanceUntilSettled(this.store.release(grant))
    if (answer instanceof Error) throw answer
    return answer.is === 'lost' ? `lost: ${answer.reason}` : answer.is
  }

  /** Holds back the requests to these servers, until `healConnections` delivers them. */
  hangConnections(...indexes: number[]): void {
    for (const index of indexes) this.connections[index]?.hang()
  }

  healConnections(...indexes: number[]): void {
    for (const index of indexes) this.connections[index]?.heal()
  }
}

export const formatAnswer = (value: unknown) =>
  value instanceof Error ? `${value.name}: ${value.message}` : JSON.stringify(value)

/** Servers and clients that share one clock. */
export function createVirtualQuorum(
  nodeCount: number,
  createQuorum: QuorumFactory = quorumStore,
  options: QuorumStoreOptions = {},
) {
  const clock = new VirtualClock()
  const servers = Array.from({ length: nodeCount }, (_, i) => new VirtualServer(`server ${i}`, clock))

  let clientCount = 0
  /** Creates a client whose nodes are all servers, or those of `indexes`. */
  const client = (overrides: ClientOptions & { indexes?: readonly number[] } = {}) => {
    const { indexes = servers.map((_, i) => i), ...clientOptions } = overrides
    const clientServers = indexes.flatMap((index) => servers[index] ?? [])
    return new VirtualClient(clientServers, clock, createQuorum, {
      random: seededRandom(++clientCount),
      ...options,
      ...clientOptions,
    })
  }

  /** The claim that holds the key on each server, or undefined where the key is free. */
  const holders = async () => Promise.all(servers.map((server) => server.holder()))
  /** The claims that hold the key on a majority of the servers. */
  const majorityHolders = async () => {
    const claimByServer = await holders()
    const claims = [...new Set(claimByServer)].filter((claim) => claim !== undefined)
    return claims.filter((claim) => claimByServer.filter((other) => other === claim).length > nodeCount / 2)
  }

  return { clock, servers, client, holders, majorityHolders }
}

/** The key's latest token on a server. */
export async function readToken(server: VirtualServer | undefined): Promise<number | undefined> {
  return (await server?.inspect())?.token
}

export const isGranted = (answer: Granted | Refused | Error): answer is Granted =>
  !(answer instanceof Error) && answer.is === 'granted'

/** The outcome `none` promises that the request had no effect. With `unknown`, it may have been applied. */
export const expectStoreError = (answer: unknown, outcome: 'none' | 'unknown') =>
  expect(answer).toMatchObject({ code: 'STORE_ERROR', outcome })
