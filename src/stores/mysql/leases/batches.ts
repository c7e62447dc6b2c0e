// Sends the operations of one kind (acquire, renew or release) in batches. A batch skips rows that other transactions
// have locked, and those keys are sent again at growing intervals: so a transaction that keeps a row
// locked delays neither the other keys nor the rest of the pool's users.
import type { Clock } from '../../../core/clock.js'
import type { CallOptions } from '../../../protocol/contract.js'
import { Batcher, keyAndClaim } from '../../shared/batcher.js'
import { untilUnlocked } from '../../shared/sql/locked-rows.js'
import { blamesOne } from '../driver/failure.js'
import { DEFAULT_TIMEOUT_MS, type Server } from '../driver/server.js'
import { isLocked, type Reply } from './encoding.js'

/** Batches that run at the same time: while one commits, the next are executed, and commits share a disk flush. */
const STATEMENTS = 3

export interface BatchesOptions<Op> {
  readonly server: Server
  readonly clock: Clock
  /** Names the operation in error messages: "an acquire". */
  readonly label: string
  readonly batchMax: number
  /** Whether the operation may insert a row, and so wait for another insert. Its retries are then sent alone. */
  readonly inserts?: boolean
  /** Sends one statement. The operations are sorted by key. */
  send(ops: readonly Op[], timeoutMs: number): Promise<readonly Reply[]>
}

export class Batches<Op extends { readonly key: string; readonly claim: string }> {
  readonly #options: BatchesOptions<Op>
  readonly #batcher: Batcher<Op, Reply>

  constructor(options: BatchesOptions<Op>) {
    this.#options = options
    const { clock, batchMax, send } = options
    this.#batcher = new Batcher<Op, Reply>({
      keyOf: options.inserts ? ({ key }) => key : keyAndClaim,
      blamesOne,
      clock,
      statements: STATEMENTS,
      batchMax,
      send: (ops, timeoutMs = DEFAULT_TIMEOUT_MS) => inKeyOrder(ops, (sorted) => send(sorted, timeoutMs)),
    })
  }

  /** `lockedMs`: for how long a locked row is tried again, at most. */
  async run(op: Op, call: CallOptions | undefined, lockedMs = Number.POSITIVE_INFINITY): Promise<Reply> {
    const { server, clock, label, send, inserts } = this.#options
    const startMonoMs = clock.monoMs()
    const reply = await this.#batcher.run(op, call)
    if (!isLocked(reply)) return reply
    const endMonoMs = Math.min(startMonoMs + (call?.timeoutMs ?? DEFAULT_TIMEOUT_MS), clock.monoMs() + lockedMs)
    return retryLocked(server, clock, label, endMonoMs, async (timeoutMs) =>
      inserts ? ((await send([op], timeoutMs))[0] ?? reply) : this.#batcher.run(op, { timeoutMs }),
    )
  }
}

/** Sends an operation on one key, and again while another transaction has locked the key's row. */
export async function runSingle(
  { server, clock }: { readonly server: Server; readonly clock: Clock },
  label: string,
  call: CallOptions | undefined,
  send: (timeoutMs: number) => Promise<Reply>,
): Promise<Reply> {
  const timeoutMs = call?.timeoutMs ?? DEFAULT_TIMEOUT_MS
  const endMonoMs = clock.monoMs() + timeoutMs
  const reply = await send(timeoutMs)
  return isLocked(reply) ? retryLocked(server, clock, label, endMonoMs, send) : reply
}

function retryLocked(
  server: Server,
  clock: Clock,
  label: string,
  endMonoMs: number,
  send: (leftMs: number) => Promise<Reply>,
): Promise<Reply> {
  const pause = (attempt: number) => server.pause(attempt)
  return untilUnlocked({ clock, label, seeLocks: 'information_schema.innodb_trx', endMonoMs, isLocked, pause }, send)
}

/** Sorts the operations by key, so that all transactions lock rows in the same order and cannot deadlock. */
async function inKeyOrder<Op extends { readonly key: string }>(
  ops: readonly Op[],
  send: (sorted: readonly Op[]) => Promise<readonly Reply[]>,
): Promise<readonly Reply[]> {
  if (ops.length === 1) return send(ops)
  const order = ops.map((op, i) => ({ op, i }))
  order.sort((a, b) => (a.op.key < b.op.key ? -1 : 1))
  const replies = await send(order.map(({ op }) => op))
  const inOriginalOrder: Reply[] = new Array(ops.length)
  for (const [sorted, { i }] of order.entries()) inOriginalOrder[i] = replies[sorted] as Reply
  return inOriginalOrder
}
