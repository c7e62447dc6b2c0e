// Implements `verifyRate`, which finds entries that the application forgot to invalidate. For a random sample of the
// hits, the verifier loads the value again and compares it with the entry. One mismatch proves nothing: a correct
// writer may have just committed and be about to invalidate. So a mismatched entry is checked a second time later.
import { runOutsideAsyncContext } from '../async-slot.js'
import type { CacheContext } from '../context.js'
import { epochName, tagName } from '../names.js'
import type { CacheKey } from '../types.js'
import { reportCacheEvent } from '../warnings.js'
import type { Loader, NamespaceSource, Target } from './source.js'

const RECHECK_MS = 10_000
/**
 * A follower reads the database's changes and invalidates the changed rows. If a follower lags, its invalidation can
 * arrive after the second check, and the entry would be reported wrongly. So the verifier pauses while any follower is
 * more than `LAG_MS_MAX` behind.
 */
const LAG_MS_MAX = RECHECK_MS / 2
/** Hits are not sampled while this many keys wait for a check. */
const PENDING_MAX = 1_000
const BATCH_MAX = 100
/** After a check that took at least `SLOW_MS`, its keys are not sampled for `RECHECK_MS`. */
const SLOW_MS = 100

/** A valid entry. Its `version` changes when the key is loaded again, even if the value stays the same. */
export interface PeekedEntry {
  readonly version: unknown
  readonly payload: string
  /**
   * The entry's age, estimated as its ttl minus the time until it expires. When the cache stores an entry, it makes the
   * entry expire early by a random amount, up to a tenth of the ttl. The estimate is too high by that amount.
   */
  readonly ageMs: number
}

/** What the verifier needs from its namespace. */
export interface VerifierDeps<Key, Value> {
  readonly loader: Loader<Key, Value>
  /** Reads entries without loading or counting them. */
  peek(targets: readonly Target<Key>[]): Promise<(PeekedEntry | undefined)[]>
  invalidate(key: Key): Promise<void>
}

interface Check<Key> extends Target<Key> {
  /** The entry that differed at the first check. */
  readonly suspect?: PeekedEntry
}

/** Each namespace has its own verifier, which runs one load at a time. */
export class Verifier<Key extends CacheKey, Value> {
  readonly #context: CacheContext
  readonly #source: NamespaceSource<Key, Value>
  readonly #namespace: VerifierDeps<Key, Value>
  readonly #rate: number
  readonly #queue: Check<Key>[] = []
  /** The names of the entries that are queued, being checked, waiting for their second check, or pausing. */
  readonly #pending = new Set<string>()
  #isWorking = false

  constructor(
    context: CacheContext,
    source: NamespaceSource<Key, Value>,
    rate: number,
    namespace: VerifierDeps<Key, Value>,
  ) {
    this.#context = context
    this.#source = source
    this.#rate = rate
    this.#namespace = namespace
  }

  onHit(key: Key): void {
    if (this.#context.random.unit() >= this.#rate || this.#pending.size >= PENDING_MAX) return
    const target = this.#source.createTarget(key)
    if (this.#pending.has(target.name)) return
    this.#pending.add(target.name)
    this.#queue.push(target)
    this.#wake()
  }

  #wake(): void {
    if (this.#isWorking) return
    this.#isWorking = true
    // In the caller's async context, an ORM would run the check inside the caller's transaction.
    runOutsideAsyncContext(() => this.#context.time.setBackgroundTimer(0, () => void this.#work()))
  }

  async #work(): Promise<void> {
    const { time } = this.#context
    while (this.#queue.length > 0) {
      const checks = this.#queue.splice(0, this.#namespace.loader.takesMany ? BATCH_MAX : 1)
      const startMs = time.now()
      const suspects = await this.#check(checks).catch((error: unknown) => {
        if (!this.#isPaused) this.#source.reportFailure((checks[0] as Check<Key>).key, error)
        return [] as Check<Key>[]
      })
      const done = checks.filter(({ name }) => !suspects.some((suspect) => suspect.name === name))
      const release = () => {
        for (const { name } of done) this.#pending.delete(name)
      }
      if (time.now() - startMs < SLOW_MS) release()
      else time.setBackgroundTimer(RECHECK_MS, release)
      if (suspects.length === 0) continue
      time.setBackgroundTimer(RECHECK_MS, () => {
        this.#queue.unshift(...suspects)
        this.#wake()
      })
    }
    this.#isWorking = false
  }

  /** Reports the entries that differ for the second time, and returns those that differ for the first time. */
  async #check(checks: readonly Check<Key>[]): Promise<Check<Key>[]> {
    if (this.#isPaused) return []
    const { loader, peek, invalidate } = this.#namespace
    const before = await peek(checks)
    const valid = checks.flatMap((check, i) => {
      const cached = before[i]
      return cached !== undefined && isSame(check.suspect ?? cached, cached) ? [{ check, cached }] : []
    })
    if (valid.length === 0) return []
    const values = await this.#source.loadRunner.run(
      valid.map(({ check }) => check),
      {
        ...loader,
        isBackground: true,
        run: (...args) => this.#context.transactions.runWithoutCaching(() => loader.run(...args)),
      },
    )
    const differing = valid.filter(({ cached }, i) =>
      this.#source.payloadDiffersFrom(cached.payload, values[i] as Value),
    )
    if (differing.length === 0) return []

    const after = await peek(differing.map(({ check }) => check))
    const suspects: Check<Key>[] = []
    for (const [i, { check, cached }] of differing.entries()) {
      if (this.#isPaused || !isSame(cached, after[i]) || this.#awaitsInvalidation(check, cached)) continue
      if (check.suspect === undefined) suspects.push({ ...check, suspect: cached })
      else {
        const { namespace } = this.#source
        await invalidate(check.key)
        reportCacheEvent(this.#context.events, {
          type: 'stale-entry',
          namespace,
          key: check.key,
          ageMs: Math.round(cached.ageMs),
        })
      }
    }
    return suspects
  }

  /** Whether a failed write, which may have committed anyway, has yet to invalidate this entry again. */
  #awaitsInvalidation({ key, name }: Target<Key>, { payload }: PeekedEntry): boolean {
    const source = this.#source
    const tags = source.computeTags(key, source.decode(payload)).map(tagName)
    return this.#context.invalidator.willRepeat([name, epochName(source.namespace), ...tags])
  }

  /**
   * Checks pause while an invalidation may be delayed, because a mismatch would then not be the application's fault.
   * That includes the warm-up after an outage, when other processes are still delivering their queued invalidations.
   */
  get #isPaused(): boolean {
    const { isClosing, connection, loadLimit, followers } = this.#context
    if (isClosing || connection.outageError !== undefined || loadLimit.isWarmingUp) return true
    return [...followers].some(({ lagMs }) => lagMs > LAG_MS_MAX)
  }
}

const isSame = (a: PeekedEntry, b: PeekedEntry | undefined): boolean =>
  a.version === b?.version && a.payload === b?.payload
