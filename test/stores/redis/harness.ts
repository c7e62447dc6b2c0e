// Helpers for the tests of the Redis stores: a fixture with a server and its clients, and requests for leases.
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

let nameCount = 0
/** A name that no other test of this process uses. */
export const uniqueName = (prefix = 'key') => `${prefix}-${++nameCount}`

/** Acquires a new key with a short TTL. If a quorum responds too late for that TTL, it retries with another key. */
export const acquireShortLease = (store: LeaseStore, claim: string, ttlMs: number) =>
  waitUntil('a grant within its ttl', async () => {
    const key = uniqueName()
    const token = await acquireOrThrow(store, key, claim, { ttlMs }).catch(() => undefined)
    return token === undefined ? undefined : { key, token }
  })

/**
 * Queues a claim for a key that is already held, through a separate store. The waiter retries only after a wake-up and
 * never polls, so if a wake-up is lost, `token` stays pending until the test times out.
 */
export async function waitInQueue(client: RedisClient, key: string, claim: string, createStore = redisStore) {
  const store = createStore(client)
  const request = makeAcquireRequest(key, claim, { queue: { pollMs: HOUR_MS } })
  const firstAnswer = await store.acquire(request)
  if (firstAnswer.is !== 'held') throw new Error(`not held by another: ${JSON.stringify(firstAnswer)}`)

  const wakeUps = store.watch(key, { claim, signal: new AbortController().signal })[Symbol.asyncIterator]()
  await wakeUps.next() // The first wake-up arrives as soon as the subscription is in place.

  // Like the lease client, the waiter retries a request that is stuck on its way to a dead server.
  const acquireWithTimeout = () => withTimeLimit(systemClock, { ms: 5_000 }, () => store.acquire(request))
  const waitForToken = async (): Promise<number | undefined> => {
    while (!(await wakeUps.next()).done) {
      const answer = await waitUntil('an answer', () => acquireWithTimeout().catch(() => undefined))
      if (answer.is === 'granted') return answer.token
    }
    return undefined
  }

  const token = waitForToken()
  token.catch(() => {}) // A test may end before the key is free.
  return { token, close: () => store.close() }
}

/** A server for one file or `describe`. The clients, stores and proxies that it opens are closed after the suite. */
export class RedisFixture {
  #server: RedisServer | undefined
  readonly #cleanups: (() => unknown)[] = []

  static forSuite(...args: string[]): RedisFixture {
    const fixture = new RedisFixture()
    beforeAll(async () => {
      fixture.#server = await RedisServer.start(...args)
    })
    afterAll(() => fixture.close())
    return fixture
  }

  get server(): RedisServer {
    if (this.#server === undefined) throw new Error('the server has not been started')
    return this.#server
  }

  get port(): number {
    return this.server.port
  }

  closeAfterSuite<T extends { close(): unknown }>(resource: T): T {
    this.#cleanups.push(() => resource.close())
    return resource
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
    for (const close of this.#cleanups.reverse()) await close()
    await this.#server?.stop()
  }
}

/**
 * Matches the error for a script that calls a command which the ACL forbids. On Redis 6, that error may be missing
 * Holdfast's advice, so the server's own message is matched.
 */
export const makeScriptAclErrorMatcher = async () => ({
  outcome: 'none',
  message: expect.stringMatching(
    (await isRedis6()) ? /The user executing the script can't/ : /the ACL needs \+evalsha/,
  ),
})
