// The check of a grant that `admit` and `fence.transaction` share. It marks the transaction of `admit`, and then waits
// for the lock on the resource's row. docs/internals/mysql-fence.md explains the marks.
import { systemClock } from '../../../core/clock.js'
import { sleep } from '../../../core/sleep.js'
import type { ResponseTimeouts } from '../../../fence/response-timeouts.js'
import type { ContendedLock, LockWaitMonitor } from '../../../fence/wait-monitor.js'
import { errorCodeOf } from '../driver/failure.js'
import { findBlockers, type MysqlBlocker } from './blockers.js'
import { ResourceMarks } from './marks.js'
import { checkNotNested } from './nesting.js'
import { getRaisedToken, type RaisedToken } from './raised-tokens.js'
import { type FenceSession, fallbackUnlessRolledBack, LOCK_WAIT_TIMEOUT, type Queryable } from './session.js'

export interface CheckRequest {
  readonly resource: string
  readonly token: number
  /** With `concurrent`, the lock is shared if this process has already raised the token. */
  readonly lock: 'shared' | 'exclusive' | 'concurrent'
  /** Locks the row and compares the tokens. Resolves with whether it took the exclusive lock. */
  compare(tx: Queryable, isShared: boolean): Promise<boolean>
}

/**
 * After the fence has admitted a transaction, a blocked check with the same token assumes that this transaction is its
 * blocker. The assumption lasts for this fraction of the idle limit.
 */
const OWN_TURN = 5 / 6
const MEASURE_EVERY_MS = 3_000

const isTimeout = (error: unknown): boolean => errorCodeOf(error) === LOCK_WAIT_TIMEOUT

/** The state that all checks of one fence share. */
interface FenceState {
  readonly table: string
  readonly waits: LockWaitMonitor
  /** This fence's latest admission of each token. */
  readonly latest: WeakMap<RaisedToken, { readonly connection: number; readonly atMs: number }>
  /** For each database user, whether it may set marks. */
  readonly mayMark: Map<string, boolean>
}

export class FenceChecker {
  readonly #fence: FenceState

  constructor(table: string, waits: LockWaitMonitor) {
    this.#fence = { table, waits, latest: new WeakMap(), mayMark: new Map() }
  }

  async run(
    tx: Queryable,
    session: FenceSession,
    checks: readonly CheckRequest[],
    responses: ResponseTimeouts,
  ): Promise<void> {
    await checkNotNested(session, checks)
    const fence = this.#fence
    const mayMark = session.survivesLockTimeouts && (fence.mayMark.get(session.user) ?? (await session.mayDelete()))
    fence.mayMark.set(session.user, mayMark)
    for (const check of checks) {
      const lock = new RowLock(fence, session, check, mayMark, responses)
      await fence.waits.watch(check.resource, async (acquire) => {
        if (session.survivesLockTimeouts) await acquire(check.token, lock)
        // The timeout of a slice would roll the transaction back, so the check waits in one piece.
        else
          await responses.withExtraTime(session.lockWaitTimeoutMs, () =>
            lock.compare(tx, session.lockWaitTimeoutMs, true),
          )
      })
    }
  }
}

/**
 * What a check does in the next slice of its wait. In the last slice, it always waits for the row.
 *
 * | phase      | the check                                   | next phase                                            |
 * | ---------- | ------------------------------------------- | ----------------------------------------------------- |
 * | `marking`  | sets its marks                              | `locking`, or `yielding` if the marks were blocked    |
 * |            |                                             | and an inspection finds a higher token                |
 * | `yielding` | sleeps, so that the later holder goes first | `locking`, once an inspection finds no higher token   |
 * | `locking`  | waits for the row, and compares the tokens  |                                                       |
 */
type Phase = 'marking' | 'yielding' | 'locking'

/** The wait of one check for the row of its resource. `FenceWaits` alternates between `take` and `blockers`. */
class RowLock implements ContendedLock<MysqlBlocker> {
  readonly limitMs: number
  readonly #fence: FenceState
  readonly #session: FenceSession
  readonly #check: CheckRequest
  readonly #mayMark: boolean
  readonly #responses: ResponseTimeouts
  readonly #marks: ResourceMarks
  readonly #raised: RaisedToken
  readonly #sinceMs = systemClock.monoMs()
  #phase: Phase
  /** Whether this transaction has locked a key on each side of the resource's marks. Only then may it test them. */
  #hasBounds = false

  constructor(
    fence: FenceState,
    session: FenceSession,
    check: CheckRequest,
    mayMark: boolean,
    responses: ResponseTimeouts,
  ) {
    this.limitMs = session.lockWaitTimeoutMs
    this.#fence = fence
    this.#session = session
    this.#check = check
    this.#mayMark = mayMark
    this.#responses = responses
    this.#marks = new ResourceMarks(check.resource)
    this.#raised = getRaisedToken(JSON.stringify([session.databaseId, fence.table, check.resource]), check.token)
    // The server itself ends a transaction that has an idle limit, so no waiter needs its marks.
    this.#phase = mayMark && !session.hasIdleLimit ? 'marking' : 'locking'
  }

  async tryLock(waitMs: number, isLast: boolean): Promise<boolean> {
    if (this.#phase === 'yielding' && !isLast) {
      await sleep(systemClock, waitMs)
      return false
    }
    // A waiter that measures idle times must look often. Later it prefers to keep its place in the server's queue.
    const waitedMs = systemClock.monoMs() - this.#sinceMs
    const isMeasuring = !this.#session.showsIdleTime && waitedMs < this.#fence.waits.idleLimitMs
    if (isMeasuring && waitMs > MEASURE_EVERY_MS) return this.#takeWithin(MEASURE_EVERY_MS, false)
    return this.#takeWithin(waitMs, isLast)
  }

  /** Locks the row and compares the tokens. Returns false if a concurrent check did not get its turn within `waitMs`. */
  async compare(tx: Queryable, waitMs: number, isLast: boolean): Promise<boolean> {
    const check = this.#check
    const connection = this.#session.connectionId
    const takesTurns = check.lock === 'concurrent'
    const hadTurn =
      takesTurns && (await this.#raised.runCheck(connection, waitMs, (isShared) => check.compare(tx, isShared)))
    if (!hadTurn) {
      if (takesTurns && !isLast) return false
      this.#raised.recordAdmission(connection, await check.compare(tx, check.lock === 'shared'))
    }
    this.#fence.latest.set(this.#raised, { connection, atMs: systemClock.monoMs() })
    return true
  }

  async findBlockers(): Promise<MysqlBlocker[]> {
    // An inspection locks gaps, which delays the marks of later transactions. So a holder whose transactions are
    // taking turns does without it.
    const own = this.#assumedOwnBlocker()
    if (own !== undefined) return [own]

    this.#hasBounds ||= this.#mayMark && (await this.#setBounds())
    const marks = this.#hasBounds ? this.#marks : undefined
    const { marked, suspects } = await findBlockers(this.#session, marks, this.#check.token)
    // Two waiters would deadlock if each set its marks in the gaps of the other. So a check whose marks were blocked
    // goes on without them, but lets a later holder go first.
    if (this.#phase !== 'locking') this.#phase = marked.some(({ token }) => token === 'higher') ? 'yielding' : 'locking'
    const holders = marked.filter(({ isAtFence }) => !isAtFence)
    return holders.length > 0 ? holders : await suspects()
  }

  terminateBlocker({ connection, since }: MysqlBlocker): Promise<'ended' | 'changed' | 'denied'> {
    return this.#session.terminateIfStillIdle(connection, since)
  }

  async #takeWithin(waitMs: number, isLast: boolean): Promise<boolean> {
    const take = async (limited: Queryable): Promise<boolean> => {
      if (this.#phase === 'marking' && !isLast) await this.#setMarks(limited)
      return this.compare(limited, waitMs, isLast)
    }
    try {
      return await this.#session.withLockWaitTimeout(waitMs, (limited) =>
        this.#responses.withExtraTime(waitMs, () => take(limited)),
      )
    } catch (error) {
      if (isTimeout(error) && !isLast) return false
      throw error
    }
  }

  /** The transaction that this fence has recently admitted with the same token, if the check can be waiting for it. */
  #assumedOwnBlocker(): MysqlBlocker | undefined {
    if (this.#phase === 'yielding') return undefined
    if (this.#phase === 'marking' && this.#check.lock !== 'exclusive') return undefined
    const latest = this.#fence.latest.get(this.#raised)
    if (latest === undefined) return undefined
    const isRecent = systemClock.monoMs() - latest.atMs < OWN_TURN * this.#fence.waits.idleLimitMs
    return isRecent ? { connection: latest.connection, token: 'same', idleMs: 0, since: 0 } : undefined
  }

  /** The marks include bounds. A timeout ends the slice. After a harmless error, the check goes on without marks. */
  async #setMarks(limited: Queryable): Promise<void> {
    try {
      await this.#lockKeys(limited, this.#marks.markKeys(this.#session.connectionId, this.#check.token))
      this.#hasBounds = true
    } catch (error) {
      if (isTimeout(error)) throw error
      this.#hasBounds = await fallbackUnlessRolledBack(false)(error)
    }
    this.#phase = 'locking'
  }

  /** Returns whether the bounds were set. */
  #setBounds(): Promise<boolean> {
    const bounds = this.#marks.boundaryKeys(this.#session.connectionId)
    return this.#session
      .withLockWaitTimeout(0, (limited) => this.#lockKeys(limited, bounds))
      .then(() => true, fallbackUnlessRolledBack(false))
  }

  async #lockKeys(limited: Queryable, keys: Uint8Array[]): Promise<void> {
    const leftNoRows = await this.#session.lockKeys(limited, keys)
    // If rows stay behind, each further check would add more.
    if (!leftNoRows) this.#fence.mayMark.set(this.#session.user, false)
  }
}
