// A client with the common mistakes of lock libraries, each named in a comment. The test cases in cases/ must
// fail with this client, which shows that they can detect those mistakes.
import { randomUUID } from 'node:crypto'
import type { Grant, LeaseStore } from '../../src/index.js'

export interface NaiveOptions {
  ttlMs?: number
  renewEveryMs?: number
  renew?: boolean
  waitMs?: number
  signal?: AbortSignal
}

export interface NaiveClientOptions extends NaiveOptions {
  store: LeaseStore
  /** Called when a lock is lost. Without it, a failed renewal is an unhandled rejection. */
  onLost?: (error: unknown) => void
}

const sleep = (ms: number) => new Promise<void>((resolve) => void setTimeout(resolve, ms))

export function createNaive(options: NaiveClientOptions): NaiveLeases {
  return new NaiveLeases(options)
}

export class NaiveLeases {
  readonly #options: NaiveClientOptions
  readonly #held = new Set<NaiveLease>()

  constructor(options: NaiveClientOptions) {
    this.#options = options
  }

  async acquire(key: string, options: NaiveOptions = {}): Promise<NaiveLease> {
    // The arguments are not checked.
    const { ttlMs = 30_000, waitMs = 10_000, renew = true, ...rest } = { ...this.#options, ...options }
    const { renewEveryMs = ttlMs / 2, signal } = rest

    let hasTimedOut = waitMs <= 0 // with a waitMs of 0, no attempt is made
    setTimeout(() => {
      hasTimedOut = true
    }, waitMs) // never cleared

    while (!hasTimedOut && !signal?.aborted) {
      const claim = randomUUID() // a new claim for each attempt, so a lost response leaves an orphaned lease
      try {
        const response = await this.#options.store.acquire({ key, claim, holder: 'naive', ttlMs })
        if (response.is === 'granted') {
          const grant = { key, claim, holder: 'naive', token: response.token }
          const lease = new NaiveLease(this.#options, grant, { ttlMs, renewEveryMs, renew }, this.#held)
          this.#held.add(lease)
          return lease // even if the caller has given up
        }
      } catch {
        // An outage looks like a lock that another process holds.
      }
      await sleep(100)
    }
    throw new Error(`could not get the lock "${key}"`)
  }

  async tryAcquire(key: string, options: NaiveOptions = {}): Promise<NaiveLease | null> {
    return this.acquire(key, { ...options, waitMs: 0 }).catch(() => null)
  }

  async hold<T>(key: string, options: NaiveOptions, work: (lease: NaiveLease) => T | PromiseLike<T>): Promise<T> {
    const lease = await this.acquire(key, options)
    try {
      return await work(lease)
    } finally {
      await lease.release() // an error here hides the work's value or error
    }
  }

  /** On SIGTERM, releases everything while the work still runs. */
  async close(_options?: { drainMs?: number }): Promise<void> {
    await Promise.all([...this.#held].map((lease) => lease.release()))
  }
}

export class NaiveLease {
  readonly key: string
  readonly token: number
  readonly grant: Grant
  /** Cleared when a renewal fails, and by nothing else. */
  held = true
  readonly #clientOptions: NaiveClientOptions
  readonly #ttlMs: number
  readonly #heldLeases: Set<NaiveLease>
  readonly #controller = new AbortController()
  readonly #timer: ReturnType<typeof setInterval> | undefined
  #expiresAt: number

  constructor(
    clientOptions: NaiveClientOptions,
    grant: Grant,
    options: { ttlMs: number; renewEveryMs: number; renew: boolean },
    heldLeases: Set<NaiveLease>,
  ) {
    this.#clientOptions = clientOptions
    this.#heldLeases = heldLeases
    this.grant = grant
    this.key = grant.key
    this.token = grant.token
    this.#ttlMs = options.ttlMs
    this.#expiresAt = Date.now() + options.ttlMs // counted from the response, by the wall clock

    if (!options.renew) return
    // A fixed interval ignores whether a renewal is in flight and whether the lease has ended.
    this.#timer = setInterval(() => {
      const renewal = this.renew()
      if (clientOptions.onLost !== undefined) renewal.catch(clientOptions.onLost)
    }, options.renewEveryMs)
  }

  get remainingMs(): number {
    return this.#expiresAt - Date.now()
  }

  get signal(): AbortSignal {
    return this.#controller.signal
  }

  async renew(): Promise<void> {
    try {
      const { key, claim } = this.grant
      const [outcome] = await this.#clientOptions.store.renew([{ key, claim, ttlMs: this.#ttlMs }])
      if (outcome?.is !== 'renewed') throw new Error('the lock was lost')
      this.#expiresAt = Date.now() + this.#ttlMs
    } catch (error) {
      // A single failure of any kind ends the lease.
      clearInterval(this.#timer)
      this.held = false
      this.#controller.abort(error)
      throw error
    }
  }

  async release(): Promise<void> {
    clearInterval(this.#timer)
    // The check and the deletion are two commands.
    const record = await this.#clientOptions.store.inspect(this.key)
    if (record?.claim !== this.grant.claim || record.state !== 'held') throw new Error('the lock has expired')
    await this.#clientOptions.store.revoke(this.key, { force: true })
    this.#heldLeases.delete(this)
  }
}
