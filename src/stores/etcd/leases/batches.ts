// Sends several transactions on different keys in one request, because most of the cost of a transaction is the
// overhead of its request. The transactions are nested in one unconditional transaction, so each keeps its own
// conditions and response. All grants in a batch get the same revision, and thus the same fencing token. That is safe,
// because tokens of different keys are never compared.
//
// While an earlier request is in flight, a new batch collects transactions until the end of the event loop's turn. With
// no request in flight, the batch is sent in the next microtask.
//
// The other stores share a generic batcher. That batcher lacks three things that etcd needs: a separate timeout for
// each transaction, failover between endpoints, and a size limit that is learnt from the server.

import type { Clock, Timer } from '../../../core/clock.js'
import { StoreError } from '../../../core/errors.js'
import type { Deadline } from '../driver/deadline.js'
import { EtcdError } from '../driver/failure.js'
import type { Gateway } from '../driver/gateway.js'
import { del, nestedTxn, type Txn, type TxnOp, type TxnResponse, toBase64 } from '../driver/wire.js'
import { runTxn, TXN_PATH } from './snapshot.js'

/** With small batches, the server works on one while this process builds the next. */
const BATCH_SIZE_MAX = 32

/**
 * etcd's error for exceeding --max-txn-ops. The server adds two numbers and compares the sum with that limit: the
 * transactions in the batch, and the operations in the largest of them.
 */
const TOO_MANY_OPS_ERROR = /too many operations/
const ANY_SIZE_LIMIT_ERROR = /too many operations|too large|larger than max/

interface PendingTxn {
  readonly label: string
  readonly key: string
  readonly txn: Txn
  readonly deadline: Deadline
  resolve(reply: TxnResponse): void
  reject(error: unknown): void
}

export class TxnBatcher {
  readonly #gateway: Gateway
  readonly #clock: Clock
  readonly #permissionCheck: readonly TxnOp[]
  #requestsInFlight = 0
  #queue: PendingTxn[] = []
  #batchSizeLimit = BATCH_SIZE_MAX

  constructor(gateway: Gateway, clock: Clock, prefix: string) {
    this.#gateway = gateway
    this.#clock = clock
    // Many versions of etcd skip permission checks in nested transactions (GHSA-rfx7-8w68-q57q), and a batch consists
    // of nested transactions. So each batch also has a top-level delete of a key that does not exist. The delete
    // changes nothing, but etcd checks the user's permission for it. The other keys stay unchecked on those versions,
    // so roles cannot reliably isolate applications that share a prefix.
    this.#permissionCheck = gateway.hasUser ? [del({ key: toBase64(`${prefix}rights`) })] : []
  }

  /** Runs a transaction that touches only `key`. It succeeds or fails as if it had been sent alone. */
  run(label: string, key: string, txn: Txn, deadline: Deadline): Promise<TxnResponse> {
    if (deadline.signal !== undefined) return this.#trackInFlight(runTxn(this.#gateway, label, txn, deadline))

    return new Promise((resolve, reject) => {
      this.#queue.push({ label, key, txn, deadline, resolve, reject })
      const isFlushScheduled = this.#queue.length > 1
      if (isFlushScheduled) return
      if (this.#requestsInFlight === 0) queueMicrotask(this.#flushQueue)
      else atEndOfTurn(this.#flushQueue)
    })
  }

  /** Splits the queue into batches with at most one transaction per key, because etcd rejects two writes to a key. */
  readonly #flushQueue = (): void => {
    let unsent = this.#queue
    this.#queue = []
    const nowMonoMs = this.#clock.monoMs()

    while (unsent.length > 0) {
      const batch: PendingTxn[] = []
      const deferred: PendingTxn[] = []
      const seenKeys = new Set<string>()
      for (const pending of unsent) {
        const isOverdue = pending.deadline.deadlineMonoMs <= nowMonoMs
        if (isOverdue) void this.#runUnbatched(pending)
        else if (batch.length === this.#batchSizeLimit || seenKeys.has(pending.key)) deferred.push(pending)
        else batch.push(pending)
        seenKeys.add(pending.key)
      }
      void this.#trackInFlight(this.#sendBatch(batch))
      unsent = deferred
    }
  }

  async #sendBatch(batch: readonly PendingTxn[]): Promise<void> {
    const [first] = batch
    if (first === undefined) return
    if (batch.length === 1) return await this.#runUnbatched(first)

    const label = batch.every((pending) => pending.label === first.label) ? first.label : 'a transaction'
    const stillWaiting = new Set(batch)
    const latestMonoMs = batch.reduce((latest, { deadline }) => Math.max(latest, deadline.deadlineMonoMs), 0)
    const cancelTimeouts = this.#startTxnTimeouts(stillWaiting, latestMonoMs)

    try {
      const body = JSON.stringify({ success: [...batch.map(({ txn }) => nestedTxn(txn)), ...this.#permissionCheck] })
      const text = await this.#gateway.postToCurrentEndpoint(label, TXN_PATH, body, {
        ...first.deadline,
        deadlineMonoMs: latestMonoMs,
      })

      const { header, responses = [] } = this.#gateway.parseResponse<TxnResponse>(text, label)
      for (const [i, { resolve, reject }] of batch.entries()) {
        const reply = responses[i]?.response_txn
        if (reply !== undefined) resolve({ ...reply, header: header ?? {} })
        else
          reject(
            new StoreError(`the response of etcd has no result for ${label}: check any proxy in front of etcd`, {
              outcome: 'unknown',
            }),
          )
      }
    } catch (error) {
      cancelTimeouts()
      const unsettled = [...stillWaiting]
      // After an unknown outcome, etcd may have applied the batch, so it must not be resent.
      if (!(error instanceof StoreError) || error.outcome === 'unknown')
        for (const { reject } of unsettled) reject(error)
      else await this.#resendInParts(unsettled, error)
    } finally {
      cancelTimeouts()
    }
  }

  /**
   * Resends the transactions of a batch that etcd has not applied. A batch that was too large is split in half. After
   * any other error each transaction is sent alone, so that one bad transaction does not make the others fail.
   */
  async #resendInParts(batch: readonly PendingTxn[], error: StoreError): Promise<void> {
    const serverMessage = error instanceof EtcdError ? error.serverMessage : ''
    if (!ANY_SIZE_LIMIT_ERROR.test(serverMessage)) {
      await Promise.all(batch.map((pending) => this.#runUnbatched(pending)))
      return
    }

    const half = Math.ceil(batch.length / 2)
    if (TOO_MANY_OPS_ERROR.test(serverMessage)) this.#batchSizeLimit = Math.min(this.#batchSizeLimit, half)
    await Promise.all([this.#sendBatch(batch.slice(0, half)), this.#sendBatch(batch.slice(half))])
  }

  /**
   * The request runs until the latest deadline in its batch, so the other transactions need a timer to time out at
   * their own deadlines.
   */
  #startTxnTimeouts(stillWaiting: Set<PendingTxn>, latestMonoMs: number): () => void {
    const endpoint = this.#gateway.endpoint
    let timer: Timer | undefined
    const scheduleNextTimeout = () => {
      const earlierDeadlines = [...stillWaiting]
        .map(({ deadline }) => deadline.deadlineMonoMs)
        .filter((deadlineMonoMs) => deadlineMonoMs < latestMonoMs)
      timer =
        earlierDeadlines.length === 0
          ? undefined
          : this.#clock.setTimer(Math.min(...earlierDeadlines) - this.#clock.monoMs(), rejectOverdue)
    }
    const rejectOverdue = () => {
      const nowMonoMs = this.#clock.monoMs()
      for (const pending of stillWaiting) {
        if (pending.deadline.deadlineMonoMs > nowMonoMs) continue
        stillWaiting.delete(pending)
        pending.reject(this.#gateway.failOverAfterTimeout(endpoint, pending.label))
      }
      scheduleNextTimeout()
    }

    scheduleNextTimeout()
    return () => timer?.cancel()
  }

  async #runUnbatched({ label, txn, deadline, resolve, reject }: PendingTxn): Promise<void> {
    await runTxn(this.#gateway, label, txn, deadline).then(resolve, reject)
  }

  async #trackInFlight<Value>(work: Promise<Value>): Promise<Value> {
    this.#requestsInFlight++
    try {
      return await work
    } finally {
      this.#requestsInFlight--
    }
  }
}

/** Runs `fn` after pending network input has been read. */
const atEndOfTurn: (fn: () => void) => void =
  typeof setImmediate === 'function' ? (fn) => void setImmediate(fn) : queueMicrotask
