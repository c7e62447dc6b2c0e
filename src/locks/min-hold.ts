// The `minHoldMs` option keeps a key locked for a minimum time, even if the work ends sooner and the process exits. So
// instead of releasing, the client sends one last renewal, which moves the expiry to the end of that time. For example,
// with a `minHoldMs` of 60 s and work that took 10 s, it renews the lease for 50 s.

import type { Alarm } from '../core/alarms.js'
import { backoffMs } from '../core/backoff.js'
import { isPermanent, StoreError } from '../core/errors.js'
import { HedgedCall, lateMsIfSlow } from '../core/hedged-call.js'
import { sleep } from '../core/sleep.js'
import type { CallOptions, Grant, RenewOutcome } from '../protocol/contract.js'
import type { LocksContext } from './context.js'
import type { HeldLease } from './held-leases.js'
import type { Released } from './lease.js'
import { type RenewableLease, unconfirmedRenewalError } from './renewals.js'
import type { WithdrawalTimes } from './withdrawals.js'

const RETRY_BACKOFF = { minMs: 20, maxMs: 2_000 }

/** A lease whose release has begun. */
interface ReleasedLease extends HeldLease, RenewableLease {
  readonly token: number
  readonly expiresMs: number
  /** Frees the key in the store, and then calls `finishRelease`. */
  sendRelease(): Promise<void>
  /** Calls `reportRelease`, and lets the client's `close()` stop waiting for this lease. */
  finishRelease(released: Released): void
  /** Only emits the outcome and resolves the holder's `release()`, so `close()` keeps waiting. */
  reportRelease(released: Released): void
}

/**
 * Sends the last renewal, and retries it until the lease expires. The holder's `release()` resolves after one call
 * timeout at the latest, while the retries continue in the background.
 */
export async function keepLockedUntil(context: LocksContext, lease: ReleasedLease, untilMs: number): Promise<void> {
  const { alarms, caller, events, random, releases, renewals, store, timeline } = context
  const { key, token, grant, settings } = lease

  const timeoutMs = settings.callTimeoutMs + lateMsIfSlow(caller, settings)
  const timeoutMessage = `the store has not confirmed within ${Math.round(timeoutMs)} ms that "${key}" stays locked for minHoldMs; Holdfast keeps trying`
  let cause: unknown = new StoreError(timeoutMessage, { outcome: 'unknown' })
  let timeoutAlarm: Alarm | undefined
  let isFailureReported = false
  const reportUnconfirmedRelease = () => {
    isFailureReported = true
    lease.reportRelease({ is: 'unknown', cause })
  }
  const startTimeoutOnce = () => {
    timeoutAlarm ??= alarms.set(timeline.now() + timeoutMs, reportUnconfirmedRelease)
  }

  const sendLastRenewal = (call: CallOptions, nowMs: number) => {
    startTimeoutOnce()
    const ttlMs = Math.max(1, Math.ceil(untilMs - nowMs))
    return store.renew([{ key: grant.key, claim: grant.claim, ttlMs, last: true }], call)
  }

  // A regular renewal that is in flight could arrive after the last renewal and extend the lease.
  await renewals.pending(lease)

  const hedgedCall = new HedgedCall<RenewOutcome[]>(context, 'the last renewal', settings)
  for (let attempt = 1; !context.closed; attempt++) {
    try {
      const [outcome] = (await hedgedCall.send(sendLastRenewal, { limit: releases })).answer
      if (outcome?.is !== 'renewed' && outcome?.is !== 'lost') throw unconfirmedRenewalError(store.name, outcome)

      alarms.cancel(timeoutAlarm)
      if (outcome.is === 'lost' && outcome.reason === 'revoked') return lease.sendRelease()
      if (outcome.is === 'lost') return lease.finishRelease(outcome)
      scheduleWithdrawal(context, untilMs, grant, settings)
      return lease.finishRelease({ is: 'released' })
    } catch (error) {
      startTimeoutOnce() // in case the request was never sent
      cause = error
      events.emit({ type: 'renewal-failed', key, token, remainingMs: lease.expiresMs - timeline.now(), cause })
    }

    const retryDelayMs = backoffMs(attempt, RETRY_BACKOFF, random.unit())
    const expiresBeforeRetry = timeline.now() + retryDelayMs >= lease.expiresMs
    if (expiresBeforeRetry) break
    if (context.closing && isPermanent(cause)) break
    await sleep(alarms, retryDelayMs)
  }

  alarms.cancel(timeoutAlarm)
  if (!isFailureReported) reportUnconfirmedRelease()
  context.held.delete(lease)
}

/**
 * Withdraws the claim at `atMs`, which ends the lease in the store. That wakes the next waiter on time, and frees the
 * key on stores that ignore `last: true` and never shorten an expiry.
 *
 * This is a separate function because a closure in `keepLockedUntil` would keep the whole lease in memory until then.
 */
function scheduleWithdrawal(
  context: LocksContext,
  atMs: number,
  { key, claim }: Grant,
  settings: WithdrawalTimes,
): void {
  const { ttlMs, callTimeoutMs, lateMs } = settings
  const withdraw = () => {
    if (!context.closing) context.withdrawals.add(key, claim, { ttlMs, callTimeoutMs, lateMs })
  }
  const keepAlive = false
  context.alarms.set(atMs, withdraw, keepAlive)
}
