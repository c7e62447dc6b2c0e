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

/** The largest batch. With small batches the server works on one while this process builds the next. */
const BATCH_MAX = 32

/**
 * etcd's error for exceeding --max-txn-ops. The server adds two numbers and compares the sum with that limit: the
 * transactions in the batch, and the operations in the largest of them.
 */
const TOO_MANY = /too many operations/
const TOO_LARGE = /too many operations|too large|larger than max/

interface Member {
  readonly what: string
  readonly key: string
  readonly txn: Txn
  readonly deadline: Deadline
  resolve(answer: TxnResponse): void
  reject(error: unknown): void
}

export class TxnBatcher {
  readonly #gateway: Gateway
  readonly #clock: Clock
  readonly #permissionCheck: readonly TxnOp[]
  #inFlight = 0
  #waiting: Member[] = []
  #sizeMax = BATCH_MAX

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
  run(what: string, key: string, txn: Txn, deadline: Deadline): Promise<TxnResponse> {
    if (deadline.signal !== undefined) return this.#counted(runTxn(this.#gateway, what, txn, deadline))
    return new Promise((resolve, reject) => {
      if (this.#waiting.push({ what, key, txn, deadline, resolve, reject }) > 1) return
      if (this.#inFlight === 0) queueMicrotask(this.#flush)
      else atEndOfTurn(this.#flush)
    })
  }

  readonly #flush = (): void => {
    let waiting = this.#waiting
    this.#waiting = []
    const nowMonoMs = this.#clock.monoMs()
    while (waiting.length > 0) {
      const batch: Member[] = []
      const left: Member[] = []
      const keys = new Set<string>()
      for (const member of waiting) {
        if (member.deadline.deadlineMonoMs <= nowMonoMs) void this.#sendAlone(member)
        else if (batch.length === this.#sizeMax || keys.has(member.key)) left.push(member)
        else batch.push(member)
        keys.add(member.key)
      }
      void this.#counted(this.#send(batch))
      waiting = left
    }
  }

  async #send(batch: readonly Member[]): Promise<void> {
    const [first] = batch
    if (first === undefined) return
    if (batch.length === 1) return await this.#sendAlone(first)
    const what = batch.every((member) => member.what === first.what) ? first.what : 'a transaction'
    const open = new Set(batch)
    const untilMonoMs = batch.reduce((latest, { deadline }) => Math.max(latest, deadline.deadlineMonoMs), 0)
    const done = this.#timeOutMembers(open, untilMonoMs)
    try {
      const body = JSON.stringify({ success: [...batch.map(({ txn }) => nestedTxn(txn)), ...this.#permissionCheck] })
      const text = await this.#gateway.postToCurrentEndpoint(what, TXN_PATH, body, {
        ...first.deadline,
        deadlineMonoMs: untilMonoMs,
      })
      const { header, responses = [] } = this.#gateway.parseResponse<TxnResponse>(text, what)
      for (const [i, { resolve, reject }] of batch.entries()) {
        const answer = responses[i]?.response_txn
        if (answer !== undefined) resolve({ ...answer, header: header ?? {} })
        else
          reject(
            new StoreError(`the response of etcd has no result for ${what}: check any proxy in front of etcd`, {
              outcome: 'unknown',
            }),
          )
      }
    } catch (error) {
      done()
      const left = [...open]
      if (!(error instanceof StoreError) || error.outcome === 'unknown') for (const { reject } of left) reject(error)
      else await this.#resend(left, error)
    } finally {
      done()
    }
  }

  /**
   * Resends the transactions of a batch that etcd has not applied. A batch that was too large is split in half. After
   * any other error each transaction is sent alone, so that one bad transaction does not make the others fail.
   */
  async #resend(batch: readonly Member[], error: StoreError): Promise<void> {
    const serverMessage = error instanceof EtcdError ? error.serverMessage : ''
    if (!TOO_LARGE.test(serverMessage)) {
      await Promise.all(batch.map((member) => this.#sendAlone(member)))
      return
    }
    const half = Math.ceil(batch.length / 2)
    if (TOO_MANY.test(serverMessage)) this.#sizeMax = Math.min(this.#sizeMax, half)
    await Promise.all([this.#send(batch.slice(0, half)), this.#send(batch.slice(half))])
  }

  /**
   * Each transaction in a batch has its own deadline, and the request runs until the latest of these deadlines. This
   * method sets a timer so that the other transactions still time out at their own deadlines. Returns a function that
   * cancels the timer.
   */
  #timeOutMembers(open: Set<Member>, latestMonoMs: number): () => void {
    const endpoint = this.#gateway.endpoint
    let timer: Timer | undefined
    const arm = () => {
      const ends = [...open]
        .map(({ deadline }) => deadline.deadlineMonoMs)
        .filter((untilMonoMs) => untilMonoMs < latestMonoMs)
      timer = ends.length === 0 ? undefined : this.#clock.setTimer(Math.min(...ends) - this.#clock.monoMs(), end)
    }
    const end = () => {
      const nowMonoMs = this.#clock.monoMs()
      for (const member of open) {
        if (member.deadline.deadlineMonoMs > nowMonoMs) continue
        open.delete(member)
        member.reject(this.#gateway.failOverAfterTimeout(endpoint, member.what))
      }
      arm()
    }
    arm()
    return () => timer?.cancel()
  }

  async #sendAlone({ what, txn, deadline, resolve, reject }: Member): Promise<void> {
    await runTxn(this.#gateway, what, txn, deadline).then(resolve, reject)
  }

  async #counted<Value>(work: Promise<Value>): Promise<Value> {
    this.#inFlight++
    try {
      return await work
    } finally {
      this.#inFlight--
    }
  }
}

/** Runs `fn` after pending network input has been read. */
const atEndOfTurn: (fn: () => void) => void =
  typeof setImmediate === 'function' ? (fn) => void setImmediate(fn) : queueMicrotask
