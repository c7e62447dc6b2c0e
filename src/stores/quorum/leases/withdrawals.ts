// Withdraws abandoned claims in the background, so that no node keeps a lease that has no holder (G6). A withdrawal is
// retried until the node confirms it. While the withdrawal is pending, a grant from that node to that claim does not
// count as a vote, because the withdrawal may still cancel the grant.
import { backoffMs } from '../../../core/backoff.js'
import type { Clock } from '../../../core/clock.js'
import { JobQueue } from '../../../core/job-queue.js'
import type { Random } from '../../../core/random.js'
import type { Grant } from '../../../protocol/contract.js'
import { SetMap } from '../../shared/set-map.js'
import { BACKGROUND_CONCURRENCY, type QuorumNode } from '../driver/node.js'
import { toClaimId } from './claims.js'

const BACKOFF = { minMs: 100, maxMs: 5_000 }
/**
 * The minimum time for which a failed withdrawal is retried. If all retries fail, the orphaned lease stays on the node
 * until the lease expires.
 */
const TRY_FOR_MS = 60_000

interface Withdrawal {
  readonly key: string
  readonly claim: string
  readonly untilMs: number
  /** Set if a release is enough, because no acquire of the claim can still reach the node. */
  grant: Grant | undefined
  attempt: number
}

export class WithdrawalQueue {
  readonly #nodes: readonly QuorumNode[]
  readonly #clock: Clock
  readonly #random: Random
  readonly #timeoutMs: number
  readonly #jobs: readonly JobQueue[]
  /** For each claim, the nodes that have yet to confirm the withdrawal. */
  readonly #open = new SetMap<number>()
  /** For each node, when a withdrawal last failed. */
  readonly #failedAtMs: number[] = []
  #closed = false

  constructor(nodes: readonly QuorumNode[], clock: Clock, random: Random, timeoutMs: number) {
    this.#nodes = nodes
    this.#clock = clock
    this.#random = random
    this.#timeoutMs = timeoutMs
    this.#jobs = nodes.map(() => new JobQueue(BACKGROUND_CONCURRENCY))
  }

  /** Returns the nodes on which the claim is being withdrawn. Their grants of this claim do not count. */
  pendingNodes(id: string): ReadonlySet<number> | undefined {
    return this.#open.get(id)
  }

  /** Withdraws a claim on these nodes, and retries for at least two ttls. */
  enqueue(key: string, claim: string, indexes: readonly number[], ttlMs: number): void {
    for (const index of indexes) this.#add(index, key, claim, ttlMs, undefined)
  }

  /** Releases the grant of one node. No acquire of the claim may be in flight to it. */
  enqueueRelease(index: number, grant: Grant, ttlMs: number): void {
    this.#add(index, grant.key, grant.claim, ttlMs, grant)
  }

  #add(index: number, key: string, claim: string, ttlMs: number, grant: Grant | undefined): void {
    if (this.#closed || !this.markPending(toClaimId(key, claim), index)) return
    const untilMs = this.#clock.monoMs() + Math.max(TRY_FOR_MS, 2 * ttlMs)
    this.#enqueue(index, { key, claim, untilMs, grant, attempt: 0 })
  }

  /** Marks a withdrawal as pending. Returns false if it was pending already. */
  markPending(id: string, index: number): boolean {
    if (this.#open.get(id)?.has(index) === true) return false
    this.#open.add(id, index)
    return true
  }

  /** Marks a withdrawal as finished: the node has confirmed it, or the retries have run out. */
  markFinished(id: string, index: number): void {
    this.#open.remove(id, index)
  }

  close(): void {
    this.#closed = true
  }

  #enqueue(index: number, withdrawal: Withdrawal): void {
    const { key, claim, grant } = withdrawal
    this.#jobs[index]?.add(async () => {
      if (this.#closed) return
      // On a hung node, each attempt takes a whole timeout. If every withdrawal had to fail by itself after its retry
      // time, the queue would grow without limit.
      if ((this.#failedAtMs[index] ?? Number.NEGATIVE_INFINITY) >= withdrawal.untilMs)
        return this.markFinished(toClaimId(key, claim), index)
      withdrawal.attempt++
      const reply = await this.#nodes[index]?.sendInBackground<unknown>(
        'a withdrawal',
        this.#timeoutMs,
        (store, call) => (grant === undefined ? store.withdraw(key, claim, call) : store.release(grant, call)),
      )
      if (reply?.is === 'failed') this.#later(index, withdrawal)
      else this.markFinished(toClaimId(key, claim), index)
    })
  }

  #later(index: number, withdrawal: Withdrawal): void {
    withdrawal.grant = undefined
    this.#failedAtMs[index] = this.#clock.monoMs()
    if (this.#closed || this.#clock.monoMs() >= withdrawal.untilMs) {
      this.markFinished(toClaimId(withdrawal.key, withdrawal.claim), index)
      return
    }
    const delayMs = backoffMs(withdrawal.attempt, BACKOFF, this.#random.unit())
    this.#clock.setTimer(delayMs, () => this.#enqueue(index, withdrawal)).keepAlive(false)
  }
}
