// After a failed acquire or release, some nodes of a quorum may keep a lease that has no holder. This queue removes
// such orphaned leases in the background, by withdrawing their claim (request id): the node drops the lease, and
// refuses later acquires for that claim. A failed withdrawal is retried with backoff, for a limited time.
//
// While a withdrawal is pending, that node's grant to the claim does not count towards a majority, because the
// withdrawal may still cancel the grant.
import { backoffMs } from '../../../core/backoff.js'
import type { Clock } from '../../../core/clock.js'
import { JobQueue } from '../../../core/job-queue.js'
import type { Random } from '../../../core/random.js'
import type { Grant } from '../../../protocol/contract.js'
import { SetMap } from '../../shared/set-map.js'
import { BACKGROUND_CONCURRENCY, type QuorumNode } from '../driver/node.js'
import { toClaimId } from './claims.js'

const RETRY_BACKOFF = { minMs: 100, maxMs: 5_000 }
/** If all retries fail, the orphaned lease stays on the node until the lease expires. */
const RETRY_PERIOD_MS_MIN = 60_000

interface Withdrawal {
  readonly key: string
  readonly claim: string
  readonly deadlineMonoMs: number
  /** If set, the first attempt is a release. That is enough when no acquire of the claim can still reach the node. */
  grant: Grant | undefined
  attempt: number
}

export class WithdrawalQueue {
  readonly #nodes: readonly QuorumNode[]
  readonly #clock: Clock
  readonly #random: Random
  readonly #timeoutMs: number
  readonly #jobQueueByNode: readonly JobQueue[]
  readonly #pendingNodesByClaimId = new SetMap<number>()
  readonly #lastFailureAtMsByNode: number[] = []
  #isClosed = false

  constructor(nodes: readonly QuorumNode[], clock: Clock, random: Random, timeoutMs: number) {
    this.#nodes = nodes
    this.#clock = clock
    this.#random = random
    this.#timeoutMs = timeoutMs
    this.#jobQueueByNode = nodes.map(() => new JobQueue(BACKGROUND_CONCURRENCY))
  }

  pendingNodes(claimId: string): ReadonlySet<number> | undefined {
    return this.#pendingNodesByClaimId.get(claimId)
  }

  enqueue(key: string, claim: string, nodeIndexes: readonly number[], ttlMs: number): void {
    for (const nodeIndex of nodeIndexes) this.#startWithdrawal(nodeIndex, key, claim, ttlMs, undefined)
  }

  /** Releases the grant of one node. No acquire of the claim may be in flight to it. */
  enqueueRelease(nodeIndex: number, grant: Grant, ttlMs: number): void {
    this.#startWithdrawal(nodeIndex, grant.key, grant.claim, ttlMs, grant)
  }

  #startWithdrawal(nodeIndex: number, key: string, claim: string, ttlMs: number, grant: Grant | undefined): void {
    if (this.#isClosed) return
    const isNew = this.markPending(toClaimId(key, claim), nodeIndex)
    if (!isNew) return

    const deadlineMonoMs = this.#clock.monoMs() + Math.max(RETRY_PERIOD_MS_MIN, 2 * ttlMs)
    this.#enqueueAttempt(nodeIndex, { key, claim, deadlineMonoMs, grant, attempt: 0 })
  }

  /** Returns false if the withdrawal was pending already. */
  markPending(claimId: string, nodeIndex: number): boolean {
    if (this.#pendingNodesByClaimId.get(claimId)?.has(nodeIndex) === true) return false
    this.#pendingNodesByClaimId.add(claimId, nodeIndex)
    return true
  }

  markFinished(claimId: string, nodeIndex: number): void {
    this.#pendingNodesByClaimId.remove(claimId, nodeIndex)
  }

  close(): void {
    this.#isClosed = true
  }

  #enqueueAttempt(nodeIndex: number, withdrawal: Withdrawal): void {
    const { key, claim, grant } = withdrawal
    this.#jobQueueByNode[nodeIndex]?.add(async () => {
      if (this.#isClosed) return
      // Give up without a request if any withdrawal has failed on this node since this one's deadline. On a hung node,
      // each attempt takes a whole timeout, so the queue would otherwise grow without limit.
      const lastFailureAtMs = this.#lastFailureAtMsByNode[nodeIndex] ?? Number.NEGATIVE_INFINITY
      if (lastFailureAtMs >= withdrawal.deadlineMonoMs) return this.markFinished(toClaimId(key, claim), nodeIndex)

      withdrawal.attempt++
      const reply = await this.#nodes[nodeIndex]?.sendInBackground<unknown>(
        'a withdrawal',
        this.#timeoutMs,
        (store, call) => (grant === undefined ? store.withdraw(key, claim, call) : store.release(grant, call)),
      )
      if (reply?.is === 'failed') this.#retryOrGiveUp(nodeIndex, withdrawal)
      else this.markFinished(toClaimId(key, claim), nodeIndex)
    })
  }

  #retryOrGiveUp(nodeIndex: number, withdrawal: Withdrawal): void {
    withdrawal.grant = undefined
    this.#lastFailureAtMsByNode[nodeIndex] = this.#clock.monoMs()
    if (this.#isClosed || this.#clock.monoMs() >= withdrawal.deadlineMonoMs) {
      this.markFinished(toClaimId(withdrawal.key, withdrawal.claim), nodeIndex)
      return
    }

    const delayMs = backoffMs(withdrawal.attempt, RETRY_BACKOFF, this.#random.unit())
    this.#clock.setTimer(delayMs, () => this.#enqueueAttempt(nodeIndex, withdrawal)).keepAlive(false)
  }
}
