// Shared by the tests of the Redis store: a server with clients of each kind, and requests for leases.

import { afterAll, beforeAll, expect } from 'vitest'
import { systemClock } from '../../../src/core/clock.js'
import { withTimeLimit } from '../../../src/core/time-limit.js'
import type { LeaseStore } from '../../../src/protocol/contract.js'
import { type RedisClient, type RedisStoreOptions, redisStore } from '../../../src/stores/redis/index.js'
import { type TcpProxy, tcpProxy } from '../../../src/testing/proxy.js'
import { isRedis6, RedisServer } from '../../servers/redis.js'
import { waitUntil } from '../../servers/waiting.js'
import { acquireOrThrow, HOUR_MS, makeAcquireRequest } from '../shared/requests.js'
import { type ClientKind, type ConnectedClient, getClientKind } from './clients.js'

export { acquireOrThrow, HOUR_MS, makeAcquireRequest, makeGrant } from '../shared/requests.js'

let names = 0
/** A name that no other test of this process uses. */
export const uniqueName = (what = 'key') => `${what}-${++names}`

/** Acquires a new key with a short ttl. If a quorum answers too late for that ttl, another key is taken. */
export const acquireShortLease = (store: LeaseStore, claim: string, ttlMs: number) =>
  waitUntil('a grant within its ttl', async () => {
    const key = uniqueName()
    const token = await acquireOrThrow(store, key, claim, { ttlMs }).catch(() => undefined)
    return token === undefined ? undefined : { key, token }
  })

/**
 * Puts a claim in the queue of a key that another holds, by a store of its own. It asks for the key again when it is
 * woken, and never by itself: when a wake-up is lost, `token` stays pending until the test times out.
 */
export async function waitInQueue(client: RedisClient, key: string, claim: string, storeOf = redisStore) {
  const store = storeOf(client)
  const asks = makeAcquireRequest(key, claim, { queue: { pollMs: HOUR_MS } })
  const first = await store.acquire(asks)
  if (first.is !== 'held') throw new Error(`not held by another: ${JSON.stringify(first)}`)
  const wakeUps = store.watch(key, { claim, signal: new AbortController().signal })[Symbol.asyncIterator]()
  await wakeUps.next() // comes as soon as the subscription is in place
  // Like the client, the waiter repeats a request that is stuck on its way to a dead server.
  const ask = () => withTimeLimit(systemClock, { ms: 5_000 }, () => store.acquire(asks))
  const wait = async (): Promise<number | undefined> => {
    while (!(await wakeUps.next()).done) {
      const answer = await waitUntil('an answer', () => ask().catch(() => undefined))
      if (answer.is === 'granted') return answer.token
    }
    return undefined
  }
  const token = wait()
  token.catch(() => {}) // a test may end before the key is free
  return { token, close: () => store.close() }
}

/** A server for the tests of one `describe`, and what they open on it. All of it is closed afterwards. */
export class RedisFixture {
  #server: RedisServer | undefined
  readonly #closing: (() => unknown)[] = []

  static forSuite(...args: string[]): RedisFixture {
    const bench = new RedisFixture()
    beforeAll(async () => {
      bench.#server = await RedisServer.start(...args)
    })
    afterAll(() => bench.close())
    return bench
  }

  get server(): RedisServer {
    if (this.#server === undefined) throw new Error('the server has not been started')
    return this.#server
  }

  get port(): number {
    return this.server.port
  }

  /** Closes something after the tests. */
  closeAfterSuite<T extends { close(): unknown }>(thing: T): T {
    this.#closing.push(() => thing.close())
    return thing
  }

  async connect(kind: ClientKind = getClientKind('ioredis 6'), port = this.port): Promise<ConnectedClient['client']> {
    return this.closeAfterSuite(await kind.standalone(port)).client
  }

  async createStore(options: RedisStoreOptions = {}, kind?: ClientKind): Promise<ReturnType<typeof redisStore>> {
    return this.closeAfterSuite(redisStore(await this.connect(kind), options))
  }

  async startProxy(): Promise<TcpProxy> {
    return this.closeAfterSuite(await tcpProxy({ port: this.port }))
  }

  async close(): Promise<void> {
    for (const close of this.#closing.reverse()) await close()
    await this.#server?.stop()
  }
}

/** The error for a command that a script may not run. On Redis 6, it can lack the advice, and quotes the server. */
export const makeScriptAclErrorMatcher = async () => ({
  outcome: 'none',
  message: expect.stringMatching(
    (await isRedis6()) ? /The user executing the script can't/ : /the ACL needs \+evalsha/,
  ),
})
