// A claim (one request for a lease) can be released or withdrawn while an acquire is still collecting the nodes' votes
// for it. This registry tracks the unfinished acquires, so that they can be cancelled. A claim can have several,
// because the caller may retry before every node has replied.
import { SetMap } from '../../shared/set-map.js'

interface Attempt {
  readonly number: number
  /** Discards the votes counted so far, since the claim has ended. */
  cancel(): void
}

export class AttemptRegistry {
  readonly #attemptsByClaimId = new SetMap<Attempt>()
  #lastAttemptNumber = 0

  add(claimId: string, attempt: Attempt): void {
    this.#attemptsByClaimId.add(claimId, attempt)
  }

  delete(claimId: string, attempt: Attempt): void {
    this.#attemptsByClaimId.remove(claimId, attempt)
  }

  has(claimId: string): boolean {
    return this.#attemptsByClaimId.has(claimId)
  }

  hasLater(claimId: string, attempt: Attempt): boolean {
    return [...(this.#attemptsByClaimId.get(claimId) ?? [])].some((other) => other.number > attempt.number)
  }

  nextNumber(): number {
    return ++this.#lastAttemptNumber
  }

  cancel(claimId: string): void {
    for (const attempt of this.#attemptsByClaimId.get(claimId) ?? []) attempt.cancel()
  }

  cancelOthers(claimId: string, attempt: Attempt): void {
    for (const other of this.#attemptsByClaimId.get(claimId) ?? []) if (other !== attempt) other.cancel()
  }
}
