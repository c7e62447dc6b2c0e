// Sends the operations of one kind (acquire, renew or release) in batches. A batch skips rows that other transactions
// have locked, and those keys are sent again one at a time, with short waits and on two connections at most: so a
// transaction that keeps a row locked delays neither the other keys nor the rest of the pool's users.
import type { Clock } from '../../../core/clock.js'
import type { CallOptions } from '../../../protocol/contract.js'
import { LOCKED } from '../../shared/answer-codes.js'
import { Batcher, keyAndClaim } from '../../shared/batcher.js'
import { untilUnlocked } from '../../shared/sql/locked-rows.js'
import type { Cells } from '../driver/client.js'
import { blamesOne, codeOf } from '../driver/failure.js'
import type { Server } from '../driver/server.js'
import { isLocked, type Reply, repliesOf } from './reply.js'

/**
 * How long the server waits for the row lock of a single key, when the key came as a batch of one, and when it is sent
 * again.
 */
const LOCK_WAIT_MS = 50
const LOCK_WAIT_AGAIN_MS = 250
const DEFAULT_TIMEOUT_MS = 10_000
/** Two batches at a time: while one is being committed, the next is executed. */
const STATEMENTS = 2
const STATEMENTS_OF_SMALL_POOL = 1

const SEE_LOCKS = 'pg_locks'

export interface BatchesOptions<Op> {
  readonly server: Server
  readonly clock: Clock
  /** The name of the function that is called. */
  readonly fn: 'acquire' | 'renew' | 'release'
  /** Names the operation in error messages: "an acquire". */
  readonly label: string
  /** The function's argument `ops`: an array for each field. */
  encode(ops: readonly Op[]): Readonly<Record<string, readonly unknown[]>>
}

export class Batches<Op extends { readonly key: string; readonly claim: string }> {
  readonly #options: BatchesOptions<Op>
  readonly #batcher: Batcher<Op, Reply>
  /** Sends locked keys again. */
  readonly #singles: Batcher<Op, Reply>

  constructor(options: BatchesOptions<Op>) {
    this.#options = options
    const { clock, server } = options
    const statements = server.driver.connections <= 2 ? STATEMENTS_OF_SMALL_POOL : STATEMENTS
    const keyOf = ({ key }: Op) => key
    const common = { keyOf: options.fn === 'acquire' ? keyOf : keyAndClaim, blamesOne, clock, statements }
    this.#batcher = new Batcher<Op, Reply>({
      ...common,
      send: (ops, timeoutMs) => this.#send(ops, LOCK_WAIT_MS, timeoutMs),
    })
    this.#singles = new Batcher<Op, Reply>({
      ...common,
      groupOf: keyOf,
      slowStatements: 0,
      send: (ops, timeoutMs) => this.#send(ops, LOCK_WAIT_AGAIN_MS, timeoutMs),
    })
  }

  /**
   * Resolves to what `read` makes of the reply. `lockedMs`: for how long a locked row is tried again, at most. Not an
   * async function, which would cost garbage for each operation.
   */
  run<Answer>(
    op: Op,
    call: CallOptions | undefined,
    read: (reply: Reply) => Answer,
    lockedMs = Number.POSITIVE_INFINITY,
  ): Promise<Answer> {
    const { clock, label } = this.#options
    const startMonoMs = clock.monoMs()
    return this.#batcher.run(op, call, (reply) => {
      if (!isLocked(reply)) return read(reply)
      const endMonoMs = Math.min(startMonoMs + (call?.timeoutMs ?? DEFAULT_TIMEOUT_MS), clock.monoMs() + lockedMs)
      const options = { clock, label, seeLocks: SEE_LOCKS, endMonoMs, isLocked }
      return untilUnlocked(options, (timeoutMs) => this.#singles.run(op, { timeoutMs })).then(read)
    })
  }

  async #send(ops: readonly Op[], lockWaitMs: number, timeoutMs: number | undefined): Promise<Reply[]> {
    const { server, fn, label, encode } = this.#options
    const values = [JSON.stringify(encode(ops)), lockTimeout(lockWaitMs, timeoutMs)]
    try {
      return repliesOf(await server.call(label, fn, values, timeoutMs)) ?? ops.map(() => LOCKED)
    } catch (error) {
      if (isLockTimeout(error) && ops.every(({ key }) => key === ops[0]?.key)) return ops.map(() => LOCKED)
      throw error
    }
  }
}

/** Calls a function that takes one key, again and again while another transaction has locked the key's row. */
export async function callSingle(
  { clock, server }: { readonly clock: Clock; readonly server: Server },
  label: string,
  fn: string,
  values: readonly (string | number | boolean)[],
  call: CallOptions | undefined,
): Promise<Cells | undefined> {
  const timeoutMs = call?.timeoutMs ?? DEFAULT_TIMEOUT_MS
  const endMonoMs = clock.monoMs() + timeoutMs
  const send = async (leftMs: number): Promise<Cells | undefined> => {
    try {
      return await server.call(label, fn, [...values, lockTimeout(LOCK_WAIT_AGAIN_MS, leftMs)], leftMs)
    } catch (error) {
      if (isLockTimeout(error)) return [LOCKED]
      throw error
    }
  }
  const isLocked = (row: Cells | undefined) => row?.[0] === LOCKED
  const first = await send(timeoutMs)
  return isLocked(first) ? untilUnlocked({ clock, label, seeLocks: SEE_LOCKS, endMonoMs, isLocked }, send) : first
}

/** The setting `lock_timeout`. At most half of the time that is left, so that the answer arrives in time. */
const lockTimeout = (waitMs: number, leftMs = Number.POSITIVE_INFINITY) =>
  String(Math.max(1, Math.floor(Math.min(waitMs, leftMs / 2))))

const isLockTimeout = (error: unknown) => codeOf(error) === '55P03'
