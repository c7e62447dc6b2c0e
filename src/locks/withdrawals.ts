// A claim is the unique id of one acquisition. When the client abandons a claim, the store may have granted it already,
// or may still receive a delayed request for it. Either would leave an unused lock.
//
// So the client withdraws the claim in the background: the store frees the key if the claim holds it, and refuses later
// requests with that claim. If the withdrawal never reaches the store, the key stays locked for at most one TTL.

import { backoffMs } from '../core/backoff.js'
import { isPermanent } from '../core/errors.js'
import type { EventDispatcher } from '../core/events.js'
import { HedgedCall } from '../core/hedged-call.js'
import { JobQueue } from '../core/job-queue.js'
import { WITHDRAWAL_BACKOFF, withdrawalRetryWindowMs } from '../core/lease-defaults.js'
import type { Random } from '../core/random.js'
import { sleep } from '../core/sleep.js'
import type { CallContext } from '../core/store-call.js'
import { runUntraced } from '../core/telemetry.js'
import type { CallOptions, LeaseStore } from '../protocol/contract.js'
import type { LeaseSettings } from './options.js'

/** A thousand leases that are lost together must not cause a thousand simultaneous commands. */
const IN_FLIGHT_MAX = 16

export type WithdrawalTimes = Pick<LeaseSettings, 'ttlMs' | 'callTimeoutMs' | 'lateMs'>

interface WithdrawalsContext extends CallContext {
  readonly store: LeaseStore
  readonly events: EventDispatcher
  readonly random: Random
  readonly closed: boolean
}

export class Withdrawals {
  readonly #context: WithdrawalsContext
  readonly #sendQueue = new JobQueue(IN_FLIGHT_MAX)
  #pendingCount = 0
  #onSettled: (() => void) | undefined

  constructor(context: WithdrawalsContext) {
    this.#context = context
  }

  add(key: string, claim: string, settings: WithdrawalTimes): void {
    this.#adjustPendingCount(1)
    void runUntraced(() => this.#withdrawWithRetries(key, claim, settings)).finally(() => this.#adjustPendingCount(-1))
  }

  /** Supports only one caller, which is `close()`. */
  settled(): Promise<void> {
    return new Promise((resolve) => {
      if (this.#pendingCount === 0) resolve()
      else this.#onSettled = resolve
    })
  }

  async #withdrawWithRetries(key: string, claim: string, settings: WithdrawalTimes): Promise<void> {
    const { alarms, timeline, events, random, store } = this.#context
    const giveUpAtMs = timeline.now() + withdrawalRetryWindowMs(settings.ttlMs)
    const hedgedCall = new HedgedCall<void>(this.#context, 'a withdrawal', settings)

    for (let attempt = 1; ; attempt++) {
      try {
        await this.#enqueueRequest(hedgedCall, (call) => store.withdraw(key, claim, call))
        return
      } catch (cause) {
        const nowMs = timeline.now()
        if (nowMs >= giveUpAtMs || this.#context.closed) return events.emit({ type: 'withdrawal-failed', key, cause })
        events.emit({ type: 'withdrawal-pending', key, attempt, cause })

        // After a permanent error, such as a missing permission, the retry will probably fail too. It should not delay
        // `close()`, so the withdrawal is not counted while it sleeps.
        if (isPermanent(cause)) this.#adjustPendingCount(-1)
        await sleep(alarms, backoffMs(attempt, WITHDRAWAL_BACKOFF, random.unit()), { keepAlive: false })
        if (isPermanent(cause)) this.#adjustPendingCount(1)
      }
    }
  }

  #enqueueRequest(hedgedCall: HedgedCall<void>, send: (call: CallOptions) => Promise<void>): Promise<unknown> {
    return new Promise((resolve, reject) =>
      this.#sendQueue.add(() => hedgedCall.send(send, { keepAlive: false }).then(resolve, reject)),
    )
  }

  #adjustPendingCount(change: 1 | -1): void {
    this.#pendingCount += change
    if (this.#pendingCount === 0) this.#onSettled?.()
  }
}
