// Sends lease operations of one kind in batches, sorted by key. All transactions then lock rows in the same order, and
// cannot deadlock.
import { Batcher, keyAndClaim } from '../../shared/batcher.js'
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

interface Operation<Op> {
  /** Names the operation in error messages: "an acquire". */
  readonly label: string
  readonly batchMax: number
  /**
   * Whether the operation may insert a row. If an operation finds its row locked, it is sent again. The server cannot
   * skip the lock when another transaction is inserting the same key, so an insert has to wait. An operation that may
   * insert is therefore sent again alone. In a batch, its wait would delay the other keys.
   */
  readonly inserts?: boolean
  send(ops: readonly Op[], call: SqlCall): Promise<readonly LeaseReply[]>
}

export function createLeaseBatcher<Op extends KeyClaim>(
  locks: RowLockPolicy<LeaseReply>,
  operation: Operation<Op>,
): LeaseBatcher<Op, LeaseReply> {
  const { label, batchMax, inserts, send } = operation
  const batcher = new Batcher<Op, LeaseReply>({
    keyOf: inserts ? ({ key }) => key : keyAndClaim,
    isPerKeyError,
    clock: locks.clock,
    statements: BATCHES_IN_FLIGHT,
    batchMax,
    send: (ops, timeoutMs, spareMs) => inKeyOrder(ops, (sorted) => send(sorted, { label, timeoutMs, spareMs })),
  })
  const resend = async (op: Op, timeoutMs: number): Promise<LeaseReply> =>
    inserts ? ((await send([op], { label, timeoutMs }))[0] as LeaseReply) : batcher.run(op, { timeoutMs })
  return new LeaseBatcher(locks, { label, batcher, resend })
}

async function inKeyOrder<Op extends KeyClaim>(
  ops: readonly Op[],
  send: (sorted: readonly Op[]) => Promise<readonly LeaseReply[]>,
): Promise<readonly LeaseReply[]> {
  if (ops.length === 1) return send(ops)
  const order = ops.map((op, i) => ({ op, i }))
  order.sort((a, b) => (a.op.key < b.op.key ? -1 : 1))
  const replies = await send(order.map(({ op }) => op))
  const inOriginalOrder: LeaseReply[] = new Array(ops.length)
  for (const [sorted, { i }] of order.entries()) inOriginalOrder[i] = replies[sorted] as LeaseReply
  return inOriginalOrder
}
