// Combines concurrent lease operations of one kind, such as acquires, into one call of a stored procedure. Each batch
// is sorted by key, so that all transactions lock rows in the same order and cannot deadlock.
import type { CallOptions } from '../../../protocol/contract.js'
import { Batcher, keyAndClaim } from '../../shared/batcher.js'
import { toTimeLimits } from '../../shared/call-options.js'
import { LeaseBatcher, type RowLockPolicy } from '../../shared/sql/batches.js'
import type { SqlCall } from '../../shared/sql/driver.js'
import { isPerKeyError } from '../driver/failure.js'
import type { LeaseReply } from './reply.js'

/** While one batch commits, the server can execute further batches, whose commits then share a disk flush. */
export const BATCHES_IN_FLIGHT = 3

export interface KeyClaim {
  readonly key: string
  readonly claim: string
}

interface BatchedOperation<Op> {
  readonly label: string
  readonly batchMax: number
  /**
   * Whether the operation may insert a row. An operation that finds its row locked is normally retried in a later
   * batch. But an insert cannot skip the lock of another insert of the same key, and its wait would delay the whole
   * batch. So such an operation is retried unbatched.
   */
  readonly inserts?: boolean
  send(ops: readonly Op[], call: SqlCall): Promise<readonly LeaseReply[]>
}

export function createLeaseBatcher<Op extends KeyClaim>(
  lockPolicy: RowLockPolicy<LeaseReply>,
  operation: BatchedOperation<Op>,
): LeaseBatcher<Op, LeaseReply> {
  const { label, batchMax, inserts, send } = operation
  const batcher = new Batcher<Op, LeaseReply>({
    keyOf: inserts ? ({ key }) => key : keyAndClaim,
    isPerKeyError,
    clock: lockPolicy.clock,
    statements: BATCHES_IN_FLIGHT,
    batchMax,
    send: (ops, timeoutMs, spareMs) => sendInKeyOrder(ops, (sorted) => send(sorted, { label, timeoutMs, spareMs })),
  })

  const resend = async (op: Op, call: CallOptions): Promise<LeaseReply> =>
    inserts ? ((await send([op], { label, ...toTimeLimits(call) }))[0] as LeaseReply) : batcher.run(op, call)
  return new LeaseBatcher(lockPolicy, { label, batcher, resend })
}

async function sendInKeyOrder<Op extends KeyClaim>(
  ops: readonly Op[],
  send: (sorted: readonly Op[]) => Promise<readonly LeaseReply[]>,
): Promise<readonly LeaseReply[]> {
  if (ops.length === 1) return send(ops)

  const sortedOps = ops.map((op, i) => ({ op, i }))
  sortedOps.sort((a, b) => (a.op.key < b.op.key ? -1 : 1))
  const replies = await send(sortedOps.map(({ op }) => op))

  const inOriginalOrder: LeaseReply[] = new Array(ops.length)
  for (const [sortedIndex, { i }] of sortedOps.entries()) inOriginalOrder[i] = replies[sortedIndex] as LeaseReply
  return inOriginalOrder
}
