// The client checks the arguments of each call, gets the lease from the key's local queue, and runs the work under it.

import { checkBoolean, checkDuration, checkFunction, splitOptionsAndWork } from '../core/checks.js'
import { ClosedError, InvalidArgumentError, type Outcome } from '../core/errors.js'
import { checkKey, maxKeyBytes } from '../core/keys.js'
import { checkOptions } from '../core/options.js'
import { inLeaseSpan, telemetry } from '../core/telemetry.js'
import type { Grant } from '../protocol/contract.js'
import { adopt } from './adopt.js'
import type { LockClient, TryHeld, Work } from './api.js'
import { closeClient, DEFAULT_DRAIN_MS, type FinishingRuns } from './close.js'
import { Coalescer, type WaitForLease } from './coalesce.js'
import { ClientContext } from './context.js'
import { HeldErrorFactory } from './held-error.js'
import { type Holder, type RevokeOptions, revoke } from './inspect.js'
import type { Lease, LeaseSet } from './lease.js'
import type { LeaseHandle } from './lease-handle.js'
import { acquireAll, type LeaseSetHandle } from './lease-set.js'
import { LocalQueues } from './local-queue.js'
import {
  type AcquireOptions,
  CALL_OPTION_NAMES,
  CLIENT_OPTION_NAMES,
  type ClientOptions,
  type LeaseSettings,
  resolveLeaseSettings,
  type TryOptions,
} from './options.js'
import { isKeyHeldResult, type KeyHeldResult } from './waiter.js'

export type { Leases, LockClient, TryHeld, Work } from './api.js'

type Keys = string | readonly string[]

/** The maximum number of keys in one call. Each key costs a round trip. */
const KEYS_MAX = 1_000

/** The parts of a client that elections, schedules and partitions build on. */
export interface ClientInternals {
  readonly context: ClientContext
  readonly drainMs: number
  /** Throws unless the key, with the client's prefix, is valid for the store. */
  checkKey(key: string): void
  /** Checks the options of a call, and fills in the client's defaults. */
  settings(options: AcquireOptions | undefined): LeaseSettings
}

/** The lock client. `createLeases` adds tasks to it, and `inspect` and `list`, which know their records. */
export class Client implements Omit<LockClient, 'inspect' | 'list'> {
  readonly #context: ClientContext
  readonly #queues: LocalQueues
  readonly #coalescer: Coalescer
  readonly #heldErrors: HeldErrorFactory
  readonly #options: ClientOptions
  readonly #defaults: LeaseSettings
  readonly #tryDefaults: LeaseSettings
  readonly #drainMs: number
  readonly #closeStore: boolean
  #closed: Promise<void> | undefined

  constructor(options: ClientOptions) {
    checkOptions(options, CLIENT_OPTION_NAMES)
    const { store, drainMs = DEFAULT_DRAIN_MS, closeStore = true } = options
    this.#context = new ClientContext(options)
    this.#options = { ...options }
    this.#defaults = resolveLeaseSettings(options, undefined, store)
    this.#tryDefaults = { ...this.#defaults, waitMs: 0 }
    this.#drainMs = checkDuration('drainMs', drainMs)
    this.#closeStore = checkBoolean('closeStore', closeStore)
    this.#queues = new LocalQueues(this.#context)
    this.#heldErrors = new HeldErrorFactory(this.#context)
    this.#coalescer = new Coalescer(this.#context.aborts)
  }

  protected get internals(): ClientInternals {
    return {
      context: this.#context,
      drainMs: this.#drainMs,
      checkKey: (key) => this.#checkKey(key),
      settings: (options) => this.#settings(options),
    }
  }

  acquire(keys: readonly string[], options?: AcquireOptions): Promise<LeaseSet>
  acquire(key: string, options?: AcquireOptions): Promise<Lease>
  async acquire(key: Keys, options?: AcquireOptions): Promise<Lease | LeaseSet> {
    const settings = this.#settings(options)
    const result = await this.#acquire(key, settings)
    if (isKeyHeldResult(result)) throw await this.#heldErrors.create(result, settings)
    return result
  }

  tryAcquire(keys: readonly string[], options?: TryOptions): Promise<LeaseSet | null>
  tryAcquire(key: string, options?: TryOptions): Promise<Lease | null>
  async tryAcquire(key: Keys, options?: TryOptions): Promise<Lease | LeaseSet | null> {
    const result = await this.#acquire(key, this.#trySettings(options))
    return isKeyHeldResult(result) ? null : result
  }

  hold<T>(keys: readonly string[], ...rest: WorkArguments<T, LeaseSet>): Promise<T>
  hold<T>(key: string, ...rest: WorkArguments<T, Lease>): Promise<T>
  async hold<T>(key: Keys, ...rest: WorkArguments<T>): Promise<T> {
    const [options, work] = split(rest)
    const settings = this.#settings(options)
    const result = await this.#acquire(key, settings)
    if (isKeyHeldResult(result)) throw await this.#heldErrors.create(result, settings)
    return run(result, work)
  }

  tryHold<T>(keys: readonly string[], ...rest: WorkArguments<T, LeaseSet>): Promise<TryHeld<T>>
  tryHold<T>(key: string, ...rest: WorkArguments<T, Lease>): Promise<TryHeld<T>>
  async tryHold<T>(key: Keys, ...rest: WorkArguments<T>): Promise<TryHeld<T>> {
    const [options, work] = split(rest)
    const result = await this.#acquire(key, this.#trySettings(options))
    if (isKeyHeldResult(result)) return { held: false, by: result.holder, remainingMs: result.remainingMs }
    return { held: true, value: await run(result, work) }
  }

  async coalesce<T>(key: string, ...rest: WorkArguments<T, Lease>): Promise<T> {
    const [options, work] = split(rest)
    const settings = this.#settings(options)
    this.#checkKey(key)
    if (settings.limit > 1)
      throw new InvalidArgumentError('limit', options?.limit, 'must be 1 for coalesce, which runs one call at a time')
    if (this.#context.closing) throw new ClosedError()
    const wait: WaitForLease = (signal, onGrant, reject) => {
      const resolve = (result: LeaseHandle | KeyHeldResult) =>
        isKeyHeldResult(result) ? void this.#heldErrors.create(result, settings).then(reject) : onGrant(result)
      return this.#queues.enqueue(key, { ...settings, signal }, { resolve, reject, isCoalesced: true })
    }
    return this.#coalescer.join(key, settings.signal, wait, (lease) => run(lease, work))
  }

  async adopt(grant: Grant, options?: TryOptions): Promise<Lease> {
    return adopt(this.#context, grant, this.#settings(options))
  }

  async revoke(key: string, options: RevokeOptions = {}): Promise<readonly Holder[]> {
    this.#checkKey(key)
    if (this.#context.closed) throw new ClosedError()
    return revoke(this.#context, key, options, this.#defaults)
  }

  async close(options: { drainMs?: number | undefined } = {}): Promise<void> {
    checkOptions(options, ['drainMs'])
    const { drainMs = this.#drainMs } = options
    this.#closed ??= closeClient(
      this.#context,
      this.#queues,
      checkDuration('drainMs', drainMs),
      this.#closeStore,
      this.finishing(),
    )
    return this.#closed
  }

  /** Defined if `close` has to wait for work that still needs the client. */
  protected finishing(): FinishingRuns | undefined {
    return undefined
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close()
  }

  #acquire(key: Keys, settings: LeaseSettings): Promise<LeaseHandle | LeaseSetHandle | KeyHeldResult> {
    if (!Array.isArray(key)) {
      this.#checkKey(key)
      return this.#queues.acquire(key, settings)
    }
    if (key.length > KEYS_MAX)
      throw new InvalidArgumentError('keys', key, `must list at most ${KEYS_MAX} keys (it has ${key.length})`)
    for (const each of key) this.#checkKey(each)
    return acquireAll(this.#context, this.#queues, key, settings)
  }

  #checkKey(key: unknown): asserts key is string {
    const { prefix, store } = this.#context
    const bytesMax = maxKeyBytes(store)
    checkKey('key', key, bytesMax)
    if (prefix !== '') checkKey('key', prefix + key, bytesMax)
  }

  #settings(options: AcquireOptions | undefined): LeaseSettings {
    if (options === undefined) return this.#defaults
    checkOptions(options, CALL_OPTION_NAMES)
    return resolveLeaseSettings(options, this.#options, this.#context.store)
  }

  #trySettings(options: TryOptions | undefined): LeaseSettings {
    if (options === undefined) return this.#tryDefaults
    checkOptions(options, CALL_OPTION_NAMES)
    return resolveLeaseSettings({ ...options, waitMs: 0 }, this.#options, this.#context.store)
  }
}

/** Runs the work and releases the lease. A failed release or a lost lease never hides the work's outcome (G10). */
async function run<T>(lease: LeaseHandle | LeaseSetHandle, work: Work<T, never>): Promise<T> {
  try {
    // Grants arrive in batches, and the work of the other callers may have blocked the event loop since.
    lease.assertHeld()
  } catch (lost) {
    await lease.releaseUnused()
    throw lost
  }
  let outcome: Outcome
  try {
    outcome = {
      is: 'returned',
      value: await inLeaseSpan('grants' in lease ? lease.grants[0] : lease.grant, work, lease as never),
    }
  } catch (error) {
    outcome = { is: 'threw', error }
    telemetry.observer?.workFailed('grants' in lease ? lease.grants : [lease.grant], error)
  }
  const lost = await lease.releaseAndCheck()
  if (lost !== undefined) {
    if (outcome.is === 'returned' || outcome.error !== lost) lost.outcome = outcome
    throw lost
  }
  if (outcome.is === 'threw') throw outcome.error
  return outcome.value as T
}

/**
 * The arguments that follow the key. The overloads set `Held` to `Lease` or `LeaseSet`. The implementations use the
 * default, `never`, which accepts both kinds of callback.
 */
type WorkArguments<T, Held = never> = [Work<T, Held>] | [AcquireOptions, Work<T, Held>]

function split<T>(rest: WorkArguments<T>): [AcquireOptions | undefined, Work<T, never>] {
  const [options, work] = splitOptionsAndWork(rest)
  checkFunction('work', work)
  return [options, work]
}
