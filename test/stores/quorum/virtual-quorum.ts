// A few servers, and clients that each reach them over a network of their own, in virtual time.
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
import { withoutTimeouts } from '../../client/fixture.js'

/** How a quorum is made out of its nodes: the real one, or a naive one that must fail. */
export type QuorumFactory = (stores: readonly LeaseStore[], options: QuorumStoreOptions) => LeaseStore

export const TTL_MS = 10_000
export const NODE_TIMEOUT_MS = 100

/** A server that can lose its data. */
export class VirtualServer {
  readonly id: string
  readonly #clock: VirtualClock
  #inner: LeaseStore
  #bornMs: number

  constructor(id: string, clock: VirtualClock) {
    this.id = id
    this.#clock = clock
    this.#inner = memoryStore({ clock })
    this.#bornMs = clock.monoMs() - 10 * TTL_MS
  }

  /** It stops and starts again without its data. */
  restartEmpty(): void {
    this.#inner = memoryStore({ clock: this.#clock })
    this.#bornMs = this.#clock.monoMs()
  }

  /** A connection to it. */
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
      keptForMs: async () => this.#clock.monoMs() - this.#bornMs,
    }
  }

  inspect(key = 'k'): Promise<LeaseRecord | null> {
    return this.#inner.inspect(key)
  }

  /** The claim that holds the key here. */
  async holder(key = 'k'): Promise<string | undefined> {
    const record = await this.inspect(key)
    return record?.state === 'held' ? record.claim : undefined
  }
}

export interface ClientOptions extends QuorumStoreOptions {
  /** Whether requests are still answered after their timeout. Default: their connection is dropped. */
  answersLate?: boolean
}

/** One process: a connection to each server, each with faults of its own, and the quorum over them. */
export class VirtualClient {
  readonly connections: readonly FaultyStore[]
  readonly store: LeaseStore
  readonly #clock: VirtualClock

  constructor(servers: readonly VirtualServer[], clock: VirtualClock, make: QuorumFactory, given: ClientOptions) {
    const { answersLate = false, ...options } = given
    this.#clock = clock
    this.connections = servers.map((server) => faultyStore(server.connect(), { clock }))
    this.store = make(answersLate ? this.connections.map(withoutTimeouts) : this.connections, {
      clock,
      nodeTimeoutMs: NODE_TIMEOUT_MS,
      closeStores: false,
      ...options,
    })
  }

  makeAcquireRequest(claim: string, over: Partial<AcquireRequest> = {}): AcquireRequest {
    return { key: 'k', claim, holder: `holder of ${claim}`, ttlMs: TTL_MS, ...over }
  }

  /** Lets time pass until the promise settles. Gives its value or error, and how long it took. */
  async advanceUntilSettled<T>(answer: Promise<T>): Promise<{ answer: T | Error; tookMs: number }> {
    const startMs = this.#clock.monoMs()
    const either = answer.catch((error: Error) => error)
    const got = await this.#clock.advanceUntil(either)
    return { answer: got, tookMs: this.#clock.monoMs() - startMs }
  }

  async acquire(
    claim: string,
    over: Partial<AcquireRequest> = {},
    call?: CallOptions,
  ): Promise<Granted | Refused | Error> {
    return (await this.advanceUntilSettled(this.store.acquire(this.makeAcquireRequest(claim, over), call))).answer
  }

  async acquireOrThrow(claim: string, over: Partial<AcquireRequest> = {}): Promise<Granted> {
    const answer = await this.acquire(claim, over)
    if (answer instanceof Error || answer.is !== 'granted') throw new Error(`not granted: ${formatAnswer(answer)}`)
    return answer
  }

  async renew(claim: string): Promise<string> {
    const { answer } = await this.advanceUntilSettled(this.store.renew([{ key: 'k', claim, ttlMs: TTL_MS }]))
    if (answer instanceof Error) throw answer
    const outcome = answer[0]
    return outcome?.is === 'lost' ? `lost: ${outcome.reason}` : (outcome?.is ?? 'nothing')
  }

  async release(claim: string): Promise<string> {
    const grant = { key: 'k', claim, token: 1, holder: claim }
    const { answer } = await this.advanceUntilSettled(this.store.release(grant))
    if (answer instanceof Error) throw answer
    return answer.is === 'lost' ? `lost: ${answer.reason}` : answer.is
  }

  /** Cuts the connection to these servers: requests stay on their way. */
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
  nodes: number,
  make: QuorumFactory = quorumStore,
  options: QuorumStoreOptions = {},
) {
  const clock = new VirtualClock()
  const servers = Array.from({ length: nodes }, (_, i) => new VirtualServer(`server ${i}`, clock))
  let clients = 0
  const client = (over: ClientOptions & { indexes?: readonly number[] } = {}) => {
    const { indexes = servers.map((_, i) => i), ...given } = over
    const reached = indexes.flatMap((index) => servers[index] ?? [])
    return new VirtualClient(reached, clock, make, { random: seededRandom(++clients), ...options, ...given })
  }
  const holders = async () => Promise.all(servers.map((server) => server.holder()))
  /** Which claims a majority of the servers keeps. */
  const majorityHolds = async () => {
    const all = await holders()
    const claims = [...new Set(all)].filter((claim) => claim !== undefined)
    return claims.filter((claim) => all.filter((other) => other === claim).length > nodes / 2)
  }
  return { clock, servers, client, holders, majorityHolds }
}

/** The token that a server knows. */
export async function readToken(server: VirtualServer | undefined): Promise<number | undefined> {
  return (await server?.inspect())?.token
}

export const isGranted = (answer: Granted | Refused | Error): answer is Granted =>
  !(answer instanceof Error) && answer.is === 'granted'

export const expectStoreError = (answer: unknown, outcome: 'none' | 'unknown') =>
  expect(answer).toMatchObject({ code: 'STORE_ERROR', outcome })
