// The leases that the client's `close()` has to wait for: those that are held, and those whose release is in flight.
// When the store reconnects, the server may have lost them, so they are renewed early.
//
// The leases are kept in an array, and each lease stores its own index. This is faster than a Set. When entries are
// often added and deleted, V8 keeps replacing a Set's hash table. The discarded tables keep released leases in memory
// until a full garbage collection.

import type { LeaseLostError, LostReason } from '../core/errors.js'
import type { LeaseStore } from '../protocol/contract.js'

export interface HeldLease {
  readonly key: string
  /** Undefined while the lease is held. */
  readonly endError: LeaseLostError | undefined
  readonly receivedMs: number
  /** The lease's index in the array, or -1 if it is not in it. */
  heldIndex: number
  /** Asks the work under the lease to stop. */
  close(): void
  lose(reason: LostReason): void
  renewEarly(): void
}

export class HeldLeases {
  readonly #leases: HeldLease[] = []
  readonly #store: LeaseStore
  #onEmpty: (() => void) | undefined
  /** Set only while there are leases, so that the store does not keep an idle client in memory. */
  #stopListening: (() => void) | undefined
  readonly #renewAllEarly = (): void => {
    for (const lease of this.#leases) lease.renewEarly()
  }

  constructor(store: LeaseStore) {
    this.#store = store
  }

  add(lease: HeldLease): void {
    lease.heldIndex = this.#leases.push(lease) - 1
    // A Proxy that forwards calls to a store can return a function for `reconnects`, which has no `listen`.
    this.#stopListening ??= this.#store.reconnects?.listen?.(this.#renewAllEarly)
  }

  /** Returns false if the lease was already deleted. */
  delete(lease: HeldLease): boolean {
    if (lease.heldIndex < 0) return false

    const lastLease = this.#leases.pop()
    if (lastLease !== undefined && lastLease !== lease) {
      this.#leases[lease.heldIndex] = lastLease
      lastLease.heldIndex = lease.heldIndex
    }
    lease.heldIndex = -1

    if (this.#leases.length === 0) {
      if (typeof this.#stopListening === 'function') this.#stopListening() // A Proxy may have returned a promise.
      this.#stopListening = undefined
      this.#onEmpty?.()
    }
    return true
  }

  all(): HeldLease[] {
    return [...this.#leases]
  }

  /** Supports only one caller, which is `close()`. */
  drained(): Promise<void> {
    return new Promise((resolve) => {
      if (this.#leases.length === 0) resolve()
      else this.#onEmpty = resolve
    })
  }
}
