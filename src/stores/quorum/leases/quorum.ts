// The state that the operations of a quorum share, and `round`, which asks all nodes until the outcome is certain.
import { messageOf } from '../../../core/causes.js'
import type { Clock } from '../../../core/clock.js'
import { type HoldfastError, StoreError } from '../../../core/errors.js'
import type { JobQueue } from '../../../core/job-queue.js'
import type { Random } from '../../../core/random.js'
import type { CallOptions, LeaseStore } from '../../../protocol/contract.js'
import {
  hasUnknownOutcome,
  type NodeReply,
  type QuorumNode,
  type ServerIdRegistry,
  SharedTimeout,
  type TimeoutExtension,
} from '../driver/node.js'
import type { AttemptRegistry } from './attempts.js'
import type { ClaimRegistry, TokenProposer } from './claims.js'
import type { Healing } from './healing.js'
import type { WithdrawalQueue } from './withdrawals.js'

export interface Quorum {
  readonly nodes: readonly QuorumNode[]
  readonly majority: number
  readonly clock: Clock
  readonly random: Random
  readonly nodeTimeoutMs: number
  /** Whether a call may wait longer than `nodeTimeoutMs` for a slow majority. */
  readonly waitsForMajority: boolean
  /** After a restart, in which a node may have lost data, the node has no vote for this long. 0 turns the check off. */
  readonly waitAfterLossMs: number
  readonly serverIds: ServerIdRegistry
  readonly claims: ClaimRegistry
  readonly tokenProposer: TokenProposer
  readonly withdrawals: WithdrawalQueue
  readonly healing: Healing
  /** Limits the concurrent reads of adopted leases (adopted.ts). */
  readonly adoptionQueue: JobQueue
  readonly attempts: AttemptRegistry
}

/** The timeout of one request to a node, short enough that `rounds` requests in a row fit into the call. */
export function timeoutPerRoundMs(quorum: Quorum, call: CallOptions | undefined, rounds: number): number {
  const partMs = (call?.timeoutMs ?? Number.POSITIVE_INFINITY) / (rounds + 0.1)
  return Math.max(1, Math.min(quorum.nodeTimeoutMs, partMs))
}

/**
 * The client can still use an answer that arrives up to `lateMs` after the call's timeout. So a slow majority gets that
 * much extra time.
 */
export function buildTimeoutExtension(quorum: Quorum, call: CallOptions | undefined): TimeoutExtension | undefined {
  const { nodes, majority, waitsForMajority } = quorum
  return waitsForMajority && call?.lateMs ? { ms: call.lateMs, spareNodes: nodes.length - majority } : undefined
}

/** The time limit of a call that takes one round. */
export const createRoundTimeout = (quorum: Quorum, call: CallOptions | undefined): SharedTimeout =>
  new SharedTimeout(quorum.clock, timeoutPerRoundMs(quorum, call, 1), true, buildTimeoutExtension(quorum, call))

/** The nodes' replies so far, by index. */
export type NodeReplies<T> = readonly (NodeReply<T> | undefined)[]

/** The request of a round, and how its replies are judged. */
export interface RoundOptions<T, V> {
  readonly label: string
  send(store: LeaseStore, call: CallOptions, index: number): Promise<T>
  /** Called after each reply. Returns undefined while the outcome is uncertain. */
  decide(replies: NodeReplies<T>): V | undefined
  /** Called once every node has replied or run out of time, with the decision if there was one. */
  onAllReplied?(replies: NodeReplies<T>, decision: V | undefined): void
}

/** Asks all nodes concurrently. Rejects if the outcome is still uncertain after the last reply. */
export function runRound<T, V>(quorum: Quorum, call: CallOptions | undefined, how: RoundOptions<T, V>): Promise<V> {
  const replies: (NodeReply<T> | undefined)[] = quorum.nodes.map(() => undefined)
  let left = quorum.nodes.length
  let decision: V | undefined
  return new Promise<V>((resolve, reject) => {
    const limit = createRoundTimeout(quorum, call)
    for (const node of quorum.nodes) {
      node.send(how.label, limit, (store, options) => how.send(store, options, node.index), {
        onReply(reply) {
          replies[node.index] = reply
          left--
          if (decision === undefined) {
            decision = how.decide(replies)
            if (decision !== undefined) resolve(decision)
            else if (left === 0) reject(noMajorityError(quorum, how.label, errorsOf(replies)))
          }
          if (left === 0) how.onAllReplied?.(replies, decision)
        },
      })
    }
  })
}

/** The answers among the replies. */
export const successfulAnswers = <T>(replies: NodeReplies<T>): T[] =>
  replies.flatMap((reply) => (reply?.is === 'answer' ? [reply.answer] : []))

/** The errors among the replies. */
const errorsOf = <T>(replies: NodeReplies<T>): HoldfastError[] =>
  replies.flatMap((reply) => (reply?.is === 'failed' ? [reply.error] : []))

/**
 * Returns the error for a round that ended without a decision. If a node rejected the request itself, for example
 * because of an invalid key, that node's error is returned unchanged.
 */
export function noMajorityError(
  quorum: Quorum,
  what: string,
  errors: readonly HoldfastError[],
  outcome: 'none' | 'unknown' = errors.some(hasUnknownOutcome) ? 'unknown' : 'none',
  detail = '',
): HoldfastError {
  const refused = errors.find((error) => !(error instanceof StoreError))
  if (refused !== undefined) return refused
  const why = [...(detail === '' ? [] : [detail]), ...errors.map(({ message }) => message)].join('; ')
  // The error is permanent if so many nodes have permanent errors that the others cannot form a majority.
  const permanent = errors.filter((error) => error instanceof StoreError && error.permanent).length
  return new StoreError(
    `no majority for ${what}, which needs ${quorum.majority} of ${quorum.nodes.length} nodes: ${why}`,
    {
      outcome,
      permanent: permanent > quorum.nodes.length - quorum.majority,
      cause: errors.length === 1 ? errors[0] : new AggregateError(errors, why),
    },
  )
}

/** Throws if two nodes are one server, or if the call was aborted. */
export function checkCall(quorum: Quorum, call: CallOptions | undefined, what: string): void {
  if (quorum.serverIds.duplicateError !== undefined) throw quorum.serverIds.duplicateError
  if (call?.signal?.aborted === true)
    throw new StoreError(`${what} was aborted before it was sent`, { outcome: 'none', cause: call.signal.reason })
}

/**
 * A node that restarts may forget leases whose holders still rely on them. So the node must not vote until those leases
 * have expired, which takes up to `waitAfterLossMs`. Returns the time since the restart if the node still has to wait,
 * and undefined if the node may vote.
 *
 * Call it after the node has answered, so that a restart just before the answer is noticed.
 */
export async function readUptimeMsIfTooShort(
  { waitAfterLossMs }: Quorum,
  store: LeaseStore,
  call: CallOptions,
): Promise<number | undefined> {
  if (waitAfterLossMs === 0 || store.keptForMs === undefined) return undefined
  const keptForMs = await store.keptForMs(call).catch((cause: unknown) => {
    // Only this check has failed. The node has already applied the acquire or renewal, so the error must not have the
    // outcome `none`, which means that nothing was applied.
    const permanent = cause instanceof StoreError && cause.permanent
    throw new StoreError(messageOf(cause), { outcome: 'unknown', permanent, cause })
  })
  return keptForMs >= waitAfterLossMs ? undefined : keptForMs
}

/** The error that stands for the answer of a recently restarted node. */
export const recentRestartError = (keptForMs: number): StoreError =>
  new StoreError(
    `a node has no vote yet: it restarted ${Math.round(keptForMs)} ms ago, so try again after waitAfterLossMs`,
    {
      outcome: 'none',
    },
  )
