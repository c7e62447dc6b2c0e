// The public methods of a client.

import type { Grant } from '../protocol/contract.js'
import type { Holder, LeaseInfo, ListLeasesOptions, RevokeOptions } from './inspect.js'
import type { Lease, LeaseSet } from './lease.js'
import type { AcquireOptions, LeaseOptions, TryOptions } from './options.js'

/** A function that runs under a lease. It should stop when `signal` aborts, and pass `grant` to fenced writes. */
export type Work<T, Held = Lease> = (lease: Held) => T | PromiseLike<T>

/** The result of `tryHold`: the value that the work returned, or the current holder of the key. */
export type TryHeld<T> =
  | { readonly held: true; readonly value: T }
  | { readonly held: false; readonly by: string; readonly remainingMs: number }

/**
 * A client that holds leases in one store. `createLeases` creates it. Users implement this interface in their test
 * doubles, so adding a method here would break their tests. Add new methods to `LeaseClient` instead.
 */
export interface Leases {
  /**
   * Makes one attempt to take the key. Returns null if it is held, even by this process. Rejects with `StoreError` if
   * the store fails, and with `ClosedError` after `close`.
   */
  tryAcquire(key: string, options?: TryOptions): Promise<Lease | null>
  /**
   * Waits for the key. Callers of one client are served in order. After `waitMs`, rejects with `LeaseHeldError`, or
   * `StoreError` if the store failed on the last attempt. If `signal` aborts, rejects with its reason.
   */
  acquire(key: string, options?: AcquireOptions): Promise<Lease>
  /**
   * Acquires the key, runs `work` and releases the key. Resolves or rejects as `work` does. If the lease was lost
   * meanwhile, rejects with `LeaseLostError`. Its `outcome` contains what `work` returned or threw.
   */
  hold<T>(key: string, work: Work<T>): Promise<T>
  hold<T>(key: string, options: AcquireOptions, work: Work<T>): Promise<T>
  /** Runs `work` if the key is free, and otherwise returns the holder's name. Rejects as `hold` does. */
  tryHold<T>(key: string, work: Work<T>): Promise<TryHeld<T>>
  tryHold<T>(key: string, options: TryOptions, work: Work<T>): Promise<TryHeld<T>>
  /**
   * Like `hold`, but this client's waiting callers share one run of `work`. A caller that arrives during a run waits
   * for the next run. A caller's `waitMs`, `retry` and `signal` apply only to its own wait.
   */
  coalesce<T>(key: string, work: Work<T>): Promise<T>
  coalesce<T>(key: string, options: AcquireOptions, work: Work<T>): Promise<T>
  /**
   * Takes over a lease and renews it. Pass the result of `lease.detach()`, from any process. Rejects with
   * `LeaseLostError` if the lease has ended.
   */
  adopt(grant: Grant, options?: LeaseOptions & { signal?: AbortSignal | undefined }): Promise<Lease>
  /**
   * Aborts every lease's signal, keeps renewing until all are released, then closes the store. If work is still running
   * after `drainMs`, rejects with `DrainTimeoutError`. The remaining leases are lost, and left to expire.
   */
  close(options?: { drainMs?: number | undefined }): Promise<void>
  /** The same as `close`, for `await using`. */
  [Symbol.asyncDispose](): Promise<void>
}

/** `Leases`, plus further methods. They are separate so that a test double of `Leases` can omit them. */
export interface LockClient extends Leases {
  /** Makes one attempt to take all keys. If one of them is held, it releases the others and returns null. */
  tryAcquire(keys: readonly string[], options?: TryOptions): Promise<LeaseSet | null>
  /** Makes one attempt to take the key. Returns null if it is held. See {@link Leases.tryAcquire}. */
  tryAcquire(key: string, options?: TryOptions): Promise<Lease | null>
  /** Waits for all keys, at most `waitMs` in total. If it rejects, it holds none of them. */
  acquire(keys: readonly string[], options?: AcquireOptions): Promise<LeaseSet>
  /** Waits for the key, and rejects with `LeaseHeldError` after `waitMs`. See {@link Leases.acquire}. */
  acquire(key: string, options?: AcquireOptions): Promise<Lease>
  /** Acquires one key or a list of keys, runs `work` and releases them. See {@link Leases.hold}. */
  hold<T>(keys: readonly string[], work: Work<T, LeaseSet>): Promise<T>
  hold<T>(keys: readonly string[], options: AcquireOptions, work: Work<T, LeaseSet>): Promise<T>
  hold<T>(key: string, work: Work<T>): Promise<T>
  hold<T>(key: string, options: AcquireOptions, work: Work<T>): Promise<T>
  /** Runs `work` if the key, or every key of a list, is free. Otherwise it names the holder of the first taken key. */
  tryHold<T>(keys: readonly string[], work: Work<T, LeaseSet>): Promise<TryHeld<T>>
  tryHold<T>(keys: readonly string[], options: TryOptions, work: Work<T, LeaseSet>): Promise<TryHeld<T>>
  tryHold<T>(key: string, work: Work<T>): Promise<TryHeld<T>>
  tryHold<T>(key: string, options: TryOptions, work: Work<T>): Promise<TryHeld<T>>
  /** Reads a key's holders and waiters from the store. */
  inspect(key: string): Promise<LeaseInfo>
  /** Lists all schedules, and all keys with holders or waiters, in UTF-8 byte order. */
  list(options?: ListLeasesOptions): AsyncIterable<LeaseInfo>
  /** Asks the holders of a key to stop. They notice at their next renewal. Returns those holders. */
  revoke(key: string, options?: RevokeOptions): Promise<readonly Holder[]>
}
