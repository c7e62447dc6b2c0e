// A typical home-made Redis lock: SET NX PX, a compare-and-delete script, and a renewal timer. cases.test.ts expects it
// to fail every case, which proves that the cases detect their pitfalls. Its deliberate mistakes are marked "Flaw".
import { randomUUID } from 'node:crypto'
import { Cluster, Redis } from 'ioredis'
import { waitUntil } from '../../../servers/waiting.js'
import type { CaseClient, CaseLease, CaseOptions, LockLibrary } from './case-fixture.js'

const COMPARE_AND_DELETE = `
if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end
redis.call('DEL', KEYS[1])
redis.call('PUBLISH', 'released:' .. KEYS[1], '')
return 1`

// Flaw: the lock and the queue are two keys, which may be in different slots of a Cluster.
const ACQUIRE_IN_QUEUE = `
local place = redis.call('LPOS', KEYS[2], ARGV[1])
if not place then redis.call('RPUSH', KEYS[2], ARGV[1]) end
if redis.call('LINDEX', KEYS[2], 0) ~= ARGV[1] then return 0 end
if not redis.call('SET', KEYS[1], ARGV[1], 'PX', ARGV[2], 'NX') then return 0 end
redis.call('LPOP', KEYS[2])
return 1`

/**
 * With a shorter timeout, the client's first command can time out on a busy machine. The case would then fail for the
 * wrong reason.
 */
const COMMAND_TIMEOUT_MS_MIN = 1_000

const sleep = (ms: number) => new Promise<void>((resolve) => void setTimeout(resolve, ms))

class NaiveLocks implements CaseClient {
  readonly #redis: Redis | Cluster
  readonly #createSubscriber: () => Redis
  readonly #commandTimeoutMs: number | undefined
  readonly #releaseSha: Promise<string>
  #subscriber: Redis | undefined

  constructor(redis: Redis | Cluster, createSubscriber: () => Redis, commandTimeoutMs?: number) {
    this.#redis = redis
    this.#createSubscriber = createSubscriber
    this.#commandTimeoutMs = commandTimeoutMs
    // Flaw: the script is loaded only once, when the application starts.
    this.#releaseSha = redis.script('LOAD', COMPARE_AND_DELETE) as Promise<string>
    this.#releaseSha.catch(() => {})
  }

  async acquire(key: string, options: CaseOptions = {}): Promise<CaseLease> {
    const { ttlMs = 30_000, waitMs = 10_000, wait = 'by polling' } = options
    const deadlineMs = Date.now() + waitMs
    const redisKey = `lock:${key}`
    const queueId = randomUUID()

    // A warm-up has no timeout, because on a busy machine it could otherwise run into the flaws below.
    Object.assign(this.#redis.options, { commandTimeout: key === 'warm' ? undefined : this.#commandTimeoutMs })

    do {
      // Flaw: each attempt has a new value, so after a lost reply the client is blocked by its own lock.
      const value = wait === 'in a queue' ? queueId : randomUUID()
      try {
        if (await this.#tryLock(redisKey, value, ttlMs, wait)) {
          const token = await this.#redis.incr(`${redisKey}:token`) // Flaw: the counter is lost with the data.
          return new NaiveLock(this.#redis, await this.#releaseSha, { key, redisKey, value, token, ttlMs }, options)
        }
      } catch (error) {
        if (String(error).includes('CROSSSLOT')) throw error
        // Flaw: any other error is treated like a lock that another client holds.
      }
      if (Date.now() < deadlineMs) await (wait === 'for a message' ? this.#waitForRelease(redisKey) : sleep(10))
    } while (Date.now() < deadlineMs) // Flaw: a client that gives up stays in the queue.

    throw new Error(`"${key}" is locked by another`)
  }

  async hold<T>(key: string, options: CaseOptions, work: (lease: CaseLease) => T | PromiseLike<T>): Promise<T> {
    const lock = await this.acquire(key, options)
    try {
      return await work(lock)
    } finally {
      await lock.release() // Flaw: an error here replaces the work's result or error.
    }
  }

  close(): void {
    this.#redis.disconnect()
    this.#subscriber?.disconnect()
  }

  async #tryLock(redisKey: string, value: string, ttlMs: number, wait: CaseOptions['wait']): Promise<boolean> {
    if (wait === 'in a queue')
      return (await this.#redis.eval(ACQUIRE_IN_QUEUE, 2, redisKey, `${redisKey}:line`, value, ttlMs)) === 1
    return (await this.#redis.set(redisKey, value, 'PX', ttlMs, 'NX')) === 'OK'
  }

  /**
   * Sleeps until a release is published, or until the lock's TTL has passed. Flaw: it checks the lock before it
   * subscribes, so it misses a release in between.
   */
  async #waitForRelease(redisKey: string): Promise<void> {
    const ttlMs = await this.#redis.pttl(redisKey)
    this.#subscriber ??= this.#createSubscriber()
    const subscriber = this.#subscriber
    await subscriber.subscribe(`released:${redisKey}`)

    await new Promise<void>((resolve) => {
      const timer = setTimeout(resolve, Math.max(0, ttlMs))
      subscriber.once('message', () => {
        clearTimeout(timer)
        resolve()
      })
    })
  }
}

interface LockDetails {
  readonly key: string
  readonly redisKey: string
  readonly value: string
  readonly token: number
  readonly ttlMs: number
}

class NaiveLock implements CaseLease {
  held = true
  readonly #redis: Redis | Cluster
  readonly #releaseSha: string
  readonly #details: LockDetails
  readonly #controller = new AbortController()
  readonly #renewEveryMs: number
  #timer: ReturnType<typeof setTimeout> | undefined
  #expiresAtMs: number

  constructor(
    redis: Redis | Cluster,
    releaseSha: string,
    details: LockDetails,
    { renew = true, renewEveryMs }: CaseOptions,
  ) {
    this.#redis = redis
    this.#releaseSha = releaseSha
    this.#details = details
    this.#renewEveryMs = renewEveryMs ?? details.ttlMs / 2
    this.#expiresAtMs = Date.now() + details.ttlMs // Flaw: the TTL is counted from the reply.
    if (renew) this.#scheduleRenewal()
  }

  get token(): number {
    return this.#details.token
  }

  get remainingMs(): number {
    return this.#expiresAtMs - Date.now()
  }

  get signal(): AbortSignal {
    return this.#controller.signal
  }

  async renew(): Promise<void> {
    try {
      // Flaw: it renews the lock without checking its owner.
      if ((await this.#redis.pexpire(this.#details.redisKey, this.#details.ttlMs)) !== 1)
        throw new Error('the lock is gone')
      this.#expiresAtMs = Date.now() + this.#details.ttlMs
    } catch (error) {
      // Flaw: any error counts as a loss.
      this.held = false
      this.#controller.abort(error)
      throw error
    }
  }

  async release(): Promise<void> {
    clearTimeout(this.#timer)
    const deletedCount = await this.#redis.evalsha(this.#releaseSha, 1, this.#details.redisKey, this.#details.value)
    if (deletedCount !== 1) throw new Error('the lock has expired')
    this.held = false
  }

  /** Flaw: the reply to a renewal schedules the next renewal, even if it arrives after the release. */
  #scheduleRenewal(): void {
    this.#timer = setTimeout(() => {
      this.renew().then(
        () => this.#scheduleRenewal(),
        () => {},
      )
    }, this.#renewEveryMs)
  }
}

const ignoreErrors = <R extends Redis | Cluster>(redis: R): R => redis.on('error', () => {}) as R

export const naiveLibrary: LockLibrary = {
  name: 'a naive client',
  waitLimitMs: 5_000,
  redisKey: (key) => `lock:${key}`,
  async connect({ port, listenPort = port, callTimeoutMs }) {
    const commandTimeoutMs = callTimeoutMs === undefined ? undefined : Math.max(callTimeoutMs, COMMAND_TIMEOUT_MS_MIN)
    const redis = ignoreErrors(new Redis({ port }))
    await waitUntil('the connection', () => redis.status === 'ready') // a command sent before that could time out
    return new NaiveLocks(redis, () => ignoreErrors(new Redis({ port: listenPort })), commandTimeoutMs)
  },
  async connectCluster({ ports }) {
    const cluster = ignoreErrors(new Cluster(ports.map((port) => ({ host: '127.0.0.1', port }))))
    await waitUntil('the cluster', () => cluster.status === 'ready')
    return new NaiveLocks(cluster, () => ignoreErrors(new Redis({ port: ports[0] ?? 0 })))
  },
  async inspect({ port }, key) {
    const redis = ignoreErrors(new Redis({ port }))
    const remainingMs = await redis.pttl(`lock:${key}`)
    redis.disconnect()
    return { held: remainingMs > 0, remainingMs }
  },
}
