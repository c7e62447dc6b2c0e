// The unfinished acquires of this process, by claim, so that a release or withdrawal can cancel them.
import { SetMap } from '../../shared/set-map.js'

/** One unfinished acquire. */
interface Attempt {
  readonly number: number
  /** Discards the votes counted so far, since the claim has ended. */
  cancel(): void
}

/** The unfinished attempts, by claim. */
export class AttemptRegistry {
  readonly #running = new SetMap<Attempt>()
  #last = 0

  add(id: string, attempt: Attempt): void {
    this.#running.add(id, attempt)
  }

  delete(id: string, attempt: Attempt): void {
    this.#running.remove(id, attempt)
  }

  has(id: string): boolean {
    return this.#running.has(id)
  }

  /** Whether a later attempt for this claim is unfinished. */
  hasLater(id: string, attempt: Attempt): boolean {
    return [...(this.#running.get(id) ?? [])].some((other) => other.number > attempt.number)
  }

  /** Attempts are numbered as they begin. */
  nextNumber(): number {
    return ++this.#last
  }

  /** Cancels all attempts of a claim that has ended. */
  cancel(id: string): void {
    for (const attempt of this.#running.get(id) ?? []) attempt.cancel()
  }

  /** Cancels the other attempts of a claim that `attempt` has withdrawn. */
  cancelOthers(id: string, attempt: Attempt): void {
    for (const other of this.#running.get(id) ?? []) if (other !== attempt) other.cancel()
  }
}
