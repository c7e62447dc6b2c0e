// Two problems arise in the background, where they could go unnoticed: a lease is lost, or the store keeps failing. The
// client emits an event for each, and prints the warnings in this file.
import { describeLoss, type LeaseLostError, type LostReason } from '../core/errors.js'
import type { EventDispatcher } from '../core/events.js'
import type { RecoveryNotice } from '../core/recovery-notice.js'
import type { CallObserver } from '../core/store-call.js'
import type { Timeline } from '../core/timeline.js'
import type { Warning } from '../core/warnings.js'

const ADVICE_BY_REASON: Partial<Record<LostReason, string>> = {
  deadline: 'Look for a paused process or a blocked event loop, or raise ttlMs',
  revoked: 'If this is unexpected, look for calls of `holdfast revoke` or leases.revoke',
  closing:
    'Stop the work and release the lease when its signal aborts, or raise drainMs, and any timeoutMs that you pass to shutdownOnSignals',
  maxHold: 'Find out where the work hangs, or raise maxHoldMs',
}

export function lostLeaseWarning(error: LeaseLostError, lastRenewalError: unknown): Warning {
  return {
    code: 'HOLDFAST_LEASE_LOST',
    key: error.key,
    summary: describeLoss(error.key, error.token, error.reason),
    cause: lastRenewalError,
    nextStep: adviceAfterLoss(error.reason, lastRenewalError),
  }
}

function adviceAfterLoss(reason: LostReason, lastRenewalError: unknown): string {
  if (reason === 'deadline' && lastRenewalError !== undefined) return 'To survive longer outages, raise ttlMs'
  return (
    ADVICE_BY_REASON[reason] ??
    'Run `holdfast doctor` to check whether the store can lose data in a restart or failover'
  )
}

/** Shorter outages, such as a reconnect, are not worth a report. */
const OUTAGE_REPORT_INTERVAL_MS = 5_000

const DOWN_MS_MIN = 60_000

/**
 * Observes store calls. While all of them fail, it reports the outage periodically, and `isUp` tells the metrics. Only
 * acquires and renewals name a key, so a call with a key is a write.
 */
export class StoreHealth implements CallObserver {
  readonly #storeName: string
  readonly #events: EventDispatcher
  readonly #timeline: Timeline
  readonly #recovery: RecoveryNotice
  /** Drives the warning, and counts only calls that name a key. */
  #outage: { readonly sinceMs: number; intervalStartedAtMs: number } | undefined
  /** Drives `isUp`, and also counts calls that name no key, such as the reads of a schedule. */
  #failureStreak: { readonly firstFailureAtMs: number; readonly lastFailureAtMs: number } | undefined

  constructor(storeName: string, events: EventDispatcher, timeline: Timeline, recovery: RecoveryNotice) {
    this.#storeName = storeName
    this.#events = events
    this.#timeline = timeline
    this.#recovery = recovery
  }

  /**
   * An idle client cannot see that an outage has ended, so the down state expires. For example, after calls have failed
   * for five minutes, the store counts as down for five more.
   */
  get isUp(): boolean {
    if (this.#failureStreak === undefined) return true
    const { firstFailureAtMs, lastFailureAtMs } = this.#failureStreak
    const staysDownForMs = Math.max(DOWN_MS_MIN, lastFailureAtMs - firstFailureAtMs)
    return this.#timeline.now() - lastFailureAtMs > staysDownForMs
  }

  answered(key: string | undefined): void {
    this.#recovery.succeeded(key !== undefined)
    this.#outage = undefined
    this.#failureStreak = undefined
  }

  failed(cause: unknown, key: string | undefined): void {
    this.#recovery.failed({ isWrite: key !== undefined })
    const nowMs = this.#timeline.now()
    this.#failureStreak = { firstFailureAtMs: this.#failureStreak?.firstFailureAtMs ?? nowMs, lastFailureAtMs: nowMs }
    if (key !== undefined) this.#reportOutageIfDue(cause, key, nowMs)
  }

  #reportOutageIfDue(cause: unknown, key: string, nowMs: number): void {
    this.#outage ??= { sinceMs: nowMs, intervalStartedAtMs: nowMs }
    if (nowMs - this.#outage.intervalStartedAtMs < OUTAGE_REPORT_INTERVAL_MS) return
    this.#outage.intervalStartedAtMs = nowMs

    const failingForMs = nowMs - this.#outage.sinceMs
    const seconds = Math.round(failingForMs / 1_000)
    this.#events.report(
      { type: 'store-failing', key, failingForMs, cause },
      this.#recovery.follow({
        code: 'HOLDFAST_STORE_FAILING',
        // The store's name serves as the key, so that an outage gives one warning, however many keys it affects.
        key: this.#storeName,
        summary: `the ${this.#storeName} store has been failing for ${seconds} s, most recently for ${JSON.stringify(key)}`,
        cause,
        nextStep: 'Holdfast keeps trying. Check the server and the credentials with `holdfast doctor`',
      }),
    )
  }
}
