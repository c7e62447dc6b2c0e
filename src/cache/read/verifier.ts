// Implements `verifyRate`, which finds cache entries that the application forgot to invalidate.
//
// 1. For a random sample of the hits, load the value again in the background and compare it with the entry.
// 2. A mismatch only makes the entry a suspect: a correct writer may have just committed and be about to invalidate.
// 3. If the same entry still differs after `RECHECK_DELAY_MS`, invalidate it and report a `stale-entry` event.
import { runOutsideAsyncContext } from '../async-slot.js'
import type { CacheContext } from '../context.js'
import { epochName, tagName } from '../names.js'
import type { CacheKey } from '../types.js'
import { reportCacheEvent } from '../warnings.js'
import type { Loader, NamespaceSource, Target } from './source.js'

const RECHECK_DELAY_MS = 10_000
/**
 * Checks pause while a change log follower lags by more than this, because its invalidation could arrive after the
 * second check, and the entry would be reported wrongly.
 */
const FOLLOWER_LAG_MS_MAX = RECHECK_DELAY_MS / 2
const PENDING_MAX = 1_000
const KEYS_PER_LOAD_MAX = 100
const SLOW_CHECK_MS = 100
const COOLDOWN_MS = RECHECK_DELAY_MS

/** A valid entry. Its `version` changes when the key is loaded again, even if the value stays the same. */
export interface PeekedEntry {
  readonly version: unknown
  readonly payload: string
  /** Estimated as the TTL minus the time until expiry. Expiry jitter makes it too high by up to a tenth of the TTL. */
  readonly ageMs: number
}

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
  readonly #deps: VerifierDeps<Key, Value>
  readonly #sampleRate: number
  readonly #queue: Check<Key>[] = []
  /** The entries that are queued, being checked, waiting for their second check, or cooling down. */
  readonly #pendingNames = new Set<string>()
  #isDraining = false

  constructor(
    context: CacheContext,
    source: NamespaceSource<Key, Value>,
    sampleRate: number,
    deps: VerifierDeps<Key, Value>,
  ) {
    this.#context = context
    this.#source = source
    this.#sampleRate = sampleRate
    this.#deps = deps
  }

  onHit(key: Key): void {
    if (this.#context.random.unit() >= this.#sampleRate || this.#pendingNames.size >= PENDING_MAX) return
    const target = this.#source.createTarget(key)
    if (this.#pendingNames.has(target.name)) return

    this.#pendingNames.add(target.name)
    this.#queue.push(target)
    this.#scheduleDrain()
  }

  #scheduleDrain(): void {
    if (this.#isDraining) return
    this.#isDraining = true
    // In the caller's async context, an ORM would run the check inside the caller's transaction.
    runOutsideAsyncContext(() => this.#context.time.setBackgroundTimer(0, () => void this.#drainQueue()))
  }

  async #drainQueue(): Promise<void> {
    const { time } = this.#context
    while (this.#queue.length > 0) {
      const checks = this.#queue.splice(0, this.#deps.loader.takesMany ? KEYS_PER_LOAD_MAX : 1)
      const startedAtMs = time.now()
      const suspects = await this.#checkBatch(checks).catch((error: unknown) => {
        if (!this.#isPaused) this.#source.reportFailure((checks[0] as Check<Key>).key, error)
        return [] as Check<Key>[]
      })

      const finishedChecks = checks.filter(({ name }) => !suspects.some((suspect) => suspect.name === name))
      const allowSamplingAgain = () => {
        for (const { name } of finishedChecks) this.#pendingNames.delete(name)
      }
      if (time.now() - startedAtMs < SLOW_CHECK_MS) allowSamplingAgain()
      else time.setBackgroundTimer(COOLDOWN_MS, allowSamplingAgain)

      if (suspects.length === 0) continue
      time.setBackgroundTimer(RECHECK_DELAY_MS, () => {
        this.#queue.unshift(...suspects)
        this.#scheduleDrain()
      })
    }
    this.#isDraining = false
  }

  /** Reports the entries that differ for the second time, and returns those that differ for the first time. */
  async #checkBatch(checks: readonly Check<Key>[]): Promise<Check<Key>[]> {
    if (this.#isPaused) return []
    const { loader, peek, invalidate } = this.#deps

    const entriesBeforeLoad = await peek(checks)
    const candidates = checks.flatMap((check, i) => {
      const cached = entriesBeforeLoad[i]
      if (cached === undefined) return []
      const entryAtFirstCheck = check.suspect ?? cached
      const wasReplaced = !isSameEntry(entryAtFirstCheck, cached)
      return wasReplaced ? [] : [{ check, cached }]
    })
    if (candidates.length === 0) return []

    const loadedValues = await this.#source.loadRunner.run(
      candidates.map(({ check }) => check),
      {
        ...loader,
        isBackground: true,
        run: (...args) => this.#context.transactions.runWithoutCaching(() => loader.run(...args)),
      },
    )
    const mismatches = candidates.filter(({ cached }, i) =>
      this.#source.payloadDiffersFrom(cached.payload, loadedValues[i] as Value),
    )
    if (mismatches.length === 0) return []

    // A mismatch means nothing if the entry was invalidated or replaced during the load.
    const entriesAfterLoad = await peek(mismatches.map(({ check }) => check))
    const suspects: Check<Key>[] = []
    for (const [i, { check, cached }] of mismatches.entries()) {
      if (this.#isPaused || !isSameEntry(cached, entriesAfterLoad[i]) || this.#awaitsInvalidation(check, cached))
        continue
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
    return [...followers].some(({ lagMs }) => lagMs > FOLLOWER_LAG_MS_MAX)
  }
}

const isSameEntry = (a: PeekedEntry, b: PeekedEntry | undefined): boolean =>
  a.version === b?.version && a.payload === b?.payload
