// The check of a grant that `admit` and `fence.transaction` share. It locks the resource, and then compares the tokens.
// At READ COMMITTED, an uncontended check of a new token takes one statement with pg 8.21 or later, and otherwise two.
import { BoundedMap } from '../../../core/bounded-map.js'
import { systemClock } from '../../../core/clock.js'
import type { Blocker, ContendedLock, LockWaitMonitor } from '../../../fence/lock-wait-monitor.js'
import type { ResponseTimeouts } from '../../../fence/response-timeouts.js'
import type { FenceLockMode } from '../../../fence/transactions.js'
import type { Grant } from '../../../protocol/contract.js'
import type { Executor, RowValues } from '../../shared/sql/driver.js'
import { type GuardedExecutor, TRANSACTION_ID_SQL, warnIfUnguarded } from '../driver/application-transaction.js'
import { errorCodeOf } from '../driver/failure.js'
import { blockersSql, READ_TERMINATION_OUTCOME_SQL, terminateBackendSql } from './blockers-sql.js'
import {
  compareTokenSql,
  exclusiveFastPathSql,
  type FastPathOptions,
  READ_TRANSACTION_ID_SQL,
  raiseTokenSql,
  sharedFastPathSql,
  tryLocksSql,
  waitForLocksSql,
} from './sql.js'

export interface CheckRequest extends Pick<FastPathOptions, 'isConcurrent' | 'isOwn'> {
  readonly grant: Grant
  readonly resource: string
  readonly responses: ResponseTimeouts
}

export interface CheckResult {
  /** The rows for `verify`, unless the first step has admitted the grant. Empty outside a transaction. */
  readonly rows: readonly RowValues[] | undefined
  readonly lock: FenceLockMode
  /** Whether the transaction took its snapshot, and then had to wait for the previous holder. */
  readonly hasStaleSnapshot: boolean
}

interface Attempt {
  readonly transaction: string
  readonly state: 'locked' | 'blocked' | 'row' | 'unsliced'
  readonly lock: FenceLockMode
  readonly isSafe: unknown
  /** Whether the transaction keeps one snapshot, in which the fence has a lower token. */
  readonly isHandover: boolean
  /** Whether this statement or the first step, which may have taken the snapshot, did not get the locks. */
  readonly wasBlocked: boolean
  readonly limits: { readonly lockMs: number; readonly statementMs: number }
}

const needsSlices = ({ state }: Attempt): boolean => state === 'blocked' || state === 'row'

/** A forgotten resource only costs its next check two more statements. */
const REMEMBERED_MAX = 10_000

export class FenceChecker {
  readonly #table: string
  readonly #waits: LockWaitMonitor
  /** For each transaction, its latest wait. A transaction has one setting for the request, so its waits take turns. */
  readonly #turns = new Map<string, Promise<unknown>>()
  /** The last admitted token of each resource. It only chooses the first statement, so it may be wrong. */
  readonly #admitted = new BoundedMap<number>(REMEMBERED_MAX)

  constructor(table: string, waits: LockWaitMonitor) {
    this.#table = table
    this.#waits = waits
  }

  run(tx: GuardedExecutor, check: CheckRequest): Promise<CheckResult> {
    const { grant, resource } = check
    return this.#waits.watch(resource, async (acquire) => {
      // Released programs rely on `admit(pool, …)` to reject without raising the token. On a single connection
      // without `begin`, the first step can store the token before the check rejects.
      if (!tx.isPool) {
        const isRepeated = check.isConcurrent && this.#admitted.get(resource) === grant.token
        const repeated = isRepeated ? await this.#firstStep(tx, check, 'shared') : undefined
        const checked = repeated ?? (await this.#firstStep(tx, check, 'exclusive'))
        if (checked !== undefined) return checked
      }
      const first = await this.#attempt(tx, check)
      const { transaction } = first
      let last = first
      const isDone = async (): Promise<boolean> => {
        last = await this.#attempt(tx, check)
        return !needsSlices(last) || last.transaction !== transaction
      }
      if (needsSlices(first)) {
        const wait = () => acquire(grant.token, this.#lockOf(tx, check, first, isDone))
        const turn = this.#turns.get(transaction)?.then(wait, wait) ?? wait()
        this.#turns.set(transaction, turn)
        await turn.finally(() => this.#turns.get(transaction) === turn && this.#turns.delete(transaction))
      }
      const values = [resource, grant.token, grant.claim, transaction]
      const rows = await check.responses.withExtraTime(last.state === 'unsliced' ? last.limits.lockMs : 0, async () => {
        const shared = last.lock === 'shared' ? (await tx.query(compareTokenSql(this.#table), values)).rows : []
        return shared.length > 0 ? shared : (await tx.query(raiseTokenSql(this.#table), values)).rows
      })
      if (rows.length > 0) warnIfUnguarded(first.isSafe)
      return { rows, lock: last.lock, hasStaleSnapshot: first.isHandover && first.wasBlocked }
    })
  }

  /** Call this once the grant is admitted. */
  rememberAdmission({ grant, resource, isConcurrent }: CheckRequest, lock: FenceLockMode): void {
    // A new token can still be rolled back. Above READ COMMITTED, the retry would then take its snapshot in a statement
    // that does not notice the previous holder's open transactions.
    if (isConcurrent && lock !== 'outdated') this.#admitted.set(resource, grant.token)
  }

  /** Tries to finish the check with one statement. Returns undefined if the check has to go on. */
  async #firstStep(
    tx: GuardedExecutor,
    check: CheckRequest,
    lock: 'shared' | 'exclusive',
  ): Promise<CheckResult | undefined> {
    const { grant, resource } = check
    const wasOpen = tx.isOpen?.()
    const step = { ...check, isSafe: tx.isSafe, result: wasOpen ? "''" : TRANSACTION_ID_SQL }
    const sql = lock === 'shared' ? sharedFastPathSql(this.#table, step) : exclusiveFastPathSql(this.#table, step)
    const [admitted] = (await tx.query(sql, [resource, grant.token, grant.claim])).rows
    if (admitted === undefined) return undefined
    const isOpen = wasOpen ? tx.isOpen?.() : admitted[0] === (await tx.query(READ_TRANSACTION_ID_SQL)).rows[0]?.[0]
    return { rows: isOpen ? undefined : [], lock, hasStaleSnapshot: false }
  }

  async #attempt(tx: GuardedExecutor, { grant, resource, isConcurrent }: CheckRequest): Promise<Attempt> {
    const values = [resource, grant.token, isConcurrent ? 'shared' : 'exclusive']
    const row = (await tx.query(tryLocksSql(this.#table, tx.isSafe), values)).rows[0] ?? []
    const [transaction, state, lock, isSafe, lockMs, statementMs, firstStepFailed] = row
    const [wasBlocked, isHandover] = [
      (firstStepFailed === 'true' && !tx.isPool) || needsSlices({ state } as Attempt),
      row.at(-1) === 'true',
    ]
    const limits = { lockMs: Number(lockMs) || Infinity, statementMs: Number(statementMs) || Infinity }
    return { transaction, state, lock, isSafe, isHandover, wasBlocked, limits } as Attempt
  }

  #lockOf(
    tx: GuardedExecutor,
    check: CheckRequest,
    { limits }: Attempt,
    isDone: () => Promise<boolean>,
  ): ContendedLock<Backend> {
    const table = this.#table
    const timeout = limits.lockMs <= limits.statementMs ? 'lock' : 'statement'
    /** When each backend was first seen waiting for the rest of a statement. */
    const stalledSinceMs = new Map<string, number>()
    return {
      limitMs: Math.min(limits.lockMs, limits.statementMs),

      async tryLock(waitMs, isLast) {
        const untilMs = systemClock.monoMs() + waitMs
        // The wait returns early if the kind of lock that it needs has changed.
        for (let leftMs = waitMs; leftMs > 0; leftMs = untilMs - systemClock.monoMs()) {
          const sql = waitForLocksSql(table, Math.ceil(leftMs), isLast ? timeout : 'slice')
          await check.responses.withExtraTime(leftMs, () => tx.query(sql))
          if (await isDone()) return true
        }
        return false
      },

      async findBlockers() {
        // Within a transaction, Postgres keeps showing the first contents of `pg_stat_activity`.
        await tx.query('select pg_stat_clear_snapshot()::text as cleared')
        const found = (await tx.query(blockersSql(table), [check.resource])).rows.map(
          ([pid, role, token, state, since, ms]) => {
            const nowMs = systemClock.monoMs()
            const id = `${pid} ${since}`
            if (state === 'stalled' && !stalledSinceMs.has(id)) stalledSinceMs.set(id, nowMs)
            const stalledMs = state === 'stalled' ? Math.round(nowMs - (stalledSinceMs.get(id) ?? nowMs)) : 0
            const idleMs = state === 'hidden' ? undefined : state === 'idle' ? Number(ms) : stalledMs
            return {
              connection: Number(pid),
              role,
              token: compare(token, check.grant.token),
              idleMs,
              since: String(since),
            }
          },
        )
        const holders = found.filter(({ role }) => role === 'holder')
        return holders.length > 0 ? holders : found
      },

      async terminateBlocker({ connection, since }) {
        await tx.query(terminateBackendSql(connection, since))
        return (await tx.query(READ_TERMINATION_OUTCOME_SQL)).rows[0]?.[0] as 'ended' | 'changed' | 'denied'
      },
    }
  }
}

/** Whether a write to the table would have to wait. If so, the transaction is aborted. */
export function isTableLocked(tx: Executor, table: string): Promise<boolean> {
  return tx.query(`lock table ${table} in row exclusive mode nowait`).then(
    () => false,
    (error: unknown) => errorCodeOf(error) === '55P03' || Promise.reject(error),
  )
}

interface Backend extends Blocker {
  /** When its state last changed. */
  readonly since: string
}

function compare(marked: unknown, token: number): Blocker['token'] {
  if (marked === null) return 'unknown'
  return Number(marked) < token ? 'lower' : Number(marked) === token ? 'same' : 'higher'
}
