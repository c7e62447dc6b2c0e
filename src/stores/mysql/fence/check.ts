// The check of a grant that `admit` and `fence.transaction` share. It marks the transaction of `admit`, and then waits
// for the lock on the resource's row.
import { systemClock } from '../../../core/clock.js'
import { sleep } from '../../../core/sleep.js'
import type { Blocker, FenceWaits } from '../../../fence/waits.js'
import { errnoOf } from '../driver/failure.js'
import { Marks } from './marks.js'
import { type RaisedToken, raisedTokenOf } from './raised-tokens.js'
import { type Connection, LOCK_WAIT_TIMEOUT, orElse, type Session, type Thread } from './session.js'

export interface Check {
  readonly resource: string
  readonly token: number
  /** With `concurrent`, the lock is shared if this process has already raised the token. */
  readonly lock: 'shared' | 'exclusive' | 'concurrent'
  /** Locks the row and compares the tokens. Resolves with whether it took the exclusive lock. */
  compare(tx: Connection, isShared: boolean): Promise<boolean>
}

interface Found extends Blocker {
  readonly since: number
}

/** Another user's connections are hidden. A waiter looks for their marks under so many ids on each side of its own. */
const NEARBY_IDS = 1_000
/** For this part of the idle limit after an admission, a waiter with its token assumes that it waits for it. */
const OWN_TURN = 5 / 6
const MEASURE_EVERY_MS = 3_000

const isTimeout = (error: unknown): boolean => errnoOf(error) === LOCK_WAIT_TIMEOUT

export class FenceChecks {
  readonly #table: string
  readonly #waits: FenceWaits
  /** This fence's latest admission of each token. */
  readonly #latest = new WeakMap<RaisedToken, { readonly connection: number; readonly atMs: number }>()
  /** For each database user, whether it may set marks. */
  readonly #mayMark = new Map<string, boolean>()

  constructor(table: string, waits: FenceWaits) {
    this.#table = table
    this.#waits = waits
  }

  async run(tx: Connection, session: Session, checks: readonly Check[]): Promise<void> {
    const mayMark = session.survivesTimeouts && (this.#mayMark.get(session.user) ?? (await session.mayDelete()))
    this.#mayMark.set(session.user, mayMark)
    for (const check of checks) await this.#run(tx, session, check, mayMark)
  }

  #run(tx: Connection, session: Session, check: Check, mayMark: boolean): Promise<void> {
    const { resource, token, lock } = check
    const marks = new Marks(resource)
    let needsMarks = mayMark && !session.hasIdleLimit
    let hasBounds = false
    let mustYield = false
    const raised = raisedTokenOf(JSON.stringify([session.database, this.#table, resource]), token)

    const compare = async (limited: Connection, waitMs: number, isLast: boolean): Promise<boolean> => {
      const isDone =
        lock === 'concurrent' && (await raised.run(session.id, waitMs, (isShared) => check.compare(limited, isShared)))
      if (!isDone && lock === 'concurrent' && !isLast) return false
      if (!isDone) raised.record(session.id, await check.compare(limited, lock === 'shared'))
      this.#latest.set(raised, { connection: session.id, atMs: systemClock.monoMs() })
      return true
    }

    // A waiter that measures idle times must look often. Later it prefers to keep its place in the server's queue.
    const sinceMs = systemClock.monoMs()
    const isMeasuring = () => !session.showsIdleTime && systemClock.monoMs() - sinceMs < this.#waits.idleLimitMs
    const take = async (waitMs: number, isLast: boolean): Promise<boolean> => {
      if (mustYield && !isLast) return sleep(systemClock, waitMs).then(() => false)
      return isMeasuring() && waitMs > MEASURE_EVERY_MS
        ? takeWithin(MEASURE_EVERY_MS, false)
        : takeWithin(waitMs, isLast)
    }

    const mark = async (limited: Connection, keys: Uint8Array[]): Promise<boolean> => {
      // If rows stay behind, each further check would add more.
      if (!(await session.lock(limited, keys))) this.#mayMark.set(session.user, false)
      return true
    }

    const takeWithin = (waitMs: number, isLast: boolean): Promise<boolean> =>
      session
        .within(waitMs, async (limited) => {
          if (needsMarks && !isLast) {
            const skip = (error: unknown) => (isTimeout(error) ? Promise.reject(error) : orElse(false)(error))
            hasBounds = await mark(limited, marks.keysOf(session.id, token)).catch(skip)
            needsMarks = false
          }
          return compare(limited, waitMs, isLast)
        })
        .catch((error: unknown) => (isTimeout(error) && !isLast ? false : Promise.reject(error)))

    const blockers = async (): Promise<Found[]> => {
      // An inspection locks gaps, which delays the marks of later transactions. So a holder whose transactions are
      // taking turns does without it.
      const latest = this.#latest.get(raised)
      if (
        latest &&
        systemClock.monoMs() - latest.atMs < OWN_TURN * this.#waits.idleLimitMs &&
        (lock === 'exclusive' || !needsMarks) &&
        !mustYield
      ) {
        return [{ connection: latest.connection, token: 'same', idleMs: 0, since: 0 }]
      }
      const bound = (limited: Connection) => mark(limited, marks.boundsOf(session.id))
      hasBounds ||= mayMark && (await session.within(0, bound).catch(orElse(false)))
      const { marked, suspects } = await inspect(session, hasBounds ? marks : undefined, token)
      // Two waiters would deadlock if each set its marks in the gaps of the other. So this one goes on without marks,
      // but lets a later holder go first.
      mustYield = (needsMarks || mustYield) && marked.some((one) => one.token === 'higher')
      needsMarks = false
      const holders = marked.filter(({ isAtFence }) => !isAtFence)
      return holders.length > 0 ? holders : await suspects()
    }

    return this.#waits.watch(resource, async (acquire) => {
      if (!session.survivesTimeouts) return void (await compare(tx, session.limitMs, true))
      const end = ({ connection, since }: Found) => session.end(connection, since)
      await acquire(token, { limitMs: session.limitMs, take, blockers, end })
    })
  }
}

/** Finds the marked transactions. Not all transactions have marks, so any other with row locks is a suspect. */
async function inspect(session: Session, marks: Marks | undefined, token: number) {
  const threads = await session.threads().catch(orElse(new Map<number, Thread>()))
  const describe = (connection: number, token: Blocker['token']) => {
    const { idleMs, since = 0, isAtFence = false } = threads.get(connection) ?? {}
    return { connection, token, idleMs, since, isAtFence }
  }
  const marked: ReturnType<typeof describe>[] = []
  const find = async (ids: readonly number[]): Promise<void> => {
    if (marks === undefined) return
    for (const id of await marks.find(session.isLocked, ids)) {
      marked.push(describe(id, await marks.compare(session.isLocked, id, token)))
    }
  }
  await find([...threads.keys()]).catch(orElse(undefined))
  if (marked.every(({ isAtFence }) => isAtFence)) {
    const nearby = Array.from({ length: 2 * NEARBY_IDS }, (_, i) => session.id - NEARBY_IDS + i)
    await find(nearby.filter((id) => id > 0 && id !== session.id && !threads.has(id))).catch(orElse(undefined))
  }
  const suspects = async (): Promise<Found[]> =>
    (await session.lockOwners())
      .filter((id) => threads.has(id) && !marked.some(({ connection }) => connection === id))
      .map((id) => describe(id, 'unknown'))
      .sort((a, b) => a.since - b.since)
  return { marked, suspects }
}
