// The lease object that the application sees for a partition. It wraps the real lease, but has its own abort signal.
// Before the partition moves to another process, the owner aborts this signal to ask the running calls to stop. The
// real lease is unaffected, so the owner can keep the partition if the calls do not stop.
import type { Lease, Released } from '../../client/lease.js'
import { ClosedError } from '../../core/errors.js'
import type { Grant } from '../../protocol/contract.js'
import type { PartitionLease } from './types.js'

export class TermLease implements PartitionLease {
  readonly partition: number
  readonly key: string
  readonly token: number
  readonly grant: Grant
  readonly #lease: Lease
  readonly #controller = new AbortController()
  readonly #onAbort = (): void => this.#controller.abort(this.#lease.signal.reason)

  constructor(lease: Lease, partition: number) {
    this.#lease = lease
    this.partition = partition
    this.key = lease.key
    this.token = lease.token
    this.grant = lease.grant
    lease.signal.addEventListener('abort', this.#onAbort)
  }

  /**
   * If the process was frozen, the real lease's deadline may have passed unnoticed. Reading `#lease.signal` makes the
   * real lease check its deadline.
   */
  get signal(): AbortSignal {
    if (this.#lease.signal.aborted) this.#onAbort()
    return this.#controller.signal
  }

  /** Aborts the signal. The lease stays held. */
  end(): void {
    this.#lease.signal.removeEventListener('abort', this.#onAbort)
    if (!this.signal.aborted)
      this.#controller.abort(
        new ClosedError(`"${this.key}" was stopped in this process; stop the work that depends on it`),
      )
  }

  get held(): boolean {
    return this.#lease.held
  }

  get remainingMs(): number {
    return this.#lease.remainingMs
  }

  assertHeld(): void {
    this.#lease.assertHeld()
  }

  /** Passes arguments on, so that the lease warns of them. */
  renew(...ignored: []): Promise<void> {
    return this.#lease.renew(...ignored)
  }

  release(): Promise<Released> {
    return this.#lease.release()
  }

  detach(): Grant {
    return this.#lease.detach()
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.release()
  }
}
