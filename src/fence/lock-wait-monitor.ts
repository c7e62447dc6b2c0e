// Reports long waits for a lock in the application's transaction, and ends the transaction of a frozen earlier holder.
// A waiter has only its own connection. So it waits in slices, and inspects the blocking transactions between them.
import { checkFunction } from '../core/checks.js'
import { type Clock, systemClock, type Timer } from '../core/clock.js'
import { EventDispatcher } from '../core/events.js'
import { IDLE_LIMIT_SECONDS } from './idle-limit.js'

/** Why a call waits at a fence. */
export type BlockReason = 'earlier-holder' | 'own-transaction' | 'not-permitted' | 'other-transaction'

/** Something that happened at a fence. `key` is the resource, or the key of the lease or idempotency record. */
export type FenceEvent =
  /** A call has waited `blockedMs` for another transaction. Repeated every 5 seconds. */
  | {
      readonly type: 'fence-blocked'
      readonly key: string
      readonly blockedMs: number
      readonly because: BlockReason
      /** The server's ids of the connections that block the call, or that may be blocking it. */
      readonly connections: readonly number[]
      readonly advice: string
    }
  /** The holder of `token` closed the connection of an earlier holder, whose transaction had been idle for `idleMs`. */
  | {
      readonly type: 'transaction-ended'
      readonly key: string
      readonly token: number
      readonly connection: number
      readonly idleMs: number
    }

/** Where a fence reports long waits. */
export interface FenceEventOptions {
  /** Receives the fence's events. Without a listener here or on `diagnostics_channel`, they are printed as warnings. */
  readonly onEvent?: (event: FenceEvent) => void
  /** Prints the warnings even if the events have a listener. Default false. */
  readonly keepWarnings?: boolean
}

/** A transaction that blocks a waiter. */
export interface Blocker {
  readonly connection: number
  /** Its token, compared with the waiter's. `unknown` if the transaction has not agreed to be ended. */
  readonly token: 'lower' | 'same' | 'higher' | 'unknown'
  /** Undefined if the database user may not see it. */
  readonly idleMs: number | undefined
}

/** The lock on one resource, for one waiting transaction. */
export interface ContendedLock<Found extends Blocker = Blocker> {
  /** The application's own limit for a lock wait, or Infinity. */
  readonly limitMs: number
  /** Waits at most `waitMs` for the lock. If the last slice times out, it rejects with the error of the database. */
  tryLock(waitMs: number, isLast: boolean): Promise<boolean>
  findBlockers(): Promise<readonly Found[]>
  /** Closes the connection, unless it has run a statement since `blockers` saw it. */
  terminateBlocker(blocker: Found): Promise<'ended' | 'changed' | 'denied'>
}

/** Tests pass a shorter idle limit under this key of a fence's options. No entry of the package exports it. */
export const IDLE_LIMIT_OPTION = Symbol('idle limit in ms')
const REPORT_EVERY_MS = 5_000
/** Longer than the default `deadlock_timeout` of Postgres, and shorter than Prisma's limit for a transaction. */
const SHORT_SLICE_MS = 2_000
const LONG_SLICE_MS = 20_000
/** How many connections a warning names. */
const NAMED_MAX = 5

const ADVICE: Readonly<Record<BlockReason, string>> = {
  'earlier-holder': `An earlier holder has a transaction open. Holdfast ends it once it has been idle for ${IDLE_LIMIT_SECONDS} seconds`,
  'own-transaction':
    "The holder is waiting for its own transaction. To let a holder's transactions overlap, create the fence with { concurrent: true }, and commit an empty fenced transaction before you start them. On Galera or a MySQL group with several primaries, they cannot overlap",
  'not-permitted':
    'This database user is not permitted to end that transaction. End it manually, or connect all holders as the same user',
  'other-transaction': `Holdfast does not end that transaction. If fence.transaction opened it, the server ends it after ${IDLE_LIMIT_SECONDS} idle seconds. Otherwise, if its process is frozen, close its connection manually`,
}

const LOCKED_TABLE_ADVICE =
  "The fence's whole table is locked, as by a migration or a backup. The call waits until that lock is released"

/** What a waiter last learned about its blockers. */
interface Findings {
  because: BlockReason
  connections: readonly number[]
}

export class LockWaitMonitor {
  /** How long the transaction of an earlier holder must have been idle before a waiter ends it. */
  readonly idleLimitMs: number
  readonly #events: EventDispatcher<FenceEvent>
  readonly #clock: Clock
  readonly #advice: string | undefined

  /** `advice` replaces that for SQL databases in all reports. */
  constructor(
    options: FenceEventOptions & { [IDLE_LIMIT_OPTION]?: number } = {},
    clock = systemClock,
    advice?: string,
  ) {
    const { onEvent, keepWarnings } = options
    this.idleLimitMs = options[IDLE_LIMIT_OPTION] ?? IDLE_LIMIT_SECONDS * 1000
    if (onEvent !== undefined) checkFunction('onEvent', onEvent)
    this.#events = new EventDispatcher(onEvent, clock, keepWarnings)
    this.#clock = clock
    this.#advice = advice
  }

  /** Runs `wait`, and reports it every 5 seconds. `wait` may call `acquire`, which adds the blockers to the reports. */
  async watch<T>(
    key: string,
    wait: (
      acquire: <Found extends Blocker>(token: number, lock: ContendedLock<Found>) => Promise<void>,
    ) => PromiseLike<T>,
  ): Promise<T> {
    const sinceMs = this.#clock.monoMs()
    const findings: Findings = { because: 'other-transaction', connections: [] }
    const report = () => this.#reportWait(key, Math.round(this.#clock.monoMs() - sinceMs), findings)
    let timer: Timer
    const arm = (): void => {
      timer = this.#clock.setTimer(REPORT_EVERY_MS, () => {
        arm()
        report()
      })
      timer.keepAlive(false)
    }
    const disarm = (): void => timer.cancel()
    arm()
    try {
      return await wait((token, lock) => this.#acquire(key, token, lock, findings, report))
    } finally {
      disarm()
    }
  }

  reportLockedTable(key: string, blockedMs: number): void {
    this.#reportWait(key, blockedMs, { because: 'other-transaction', connections: [] }, LOCKED_TABLE_ADVICE)
  }

  async #acquire<Found extends Blocker>(
    key: string,
    token: number,
    lock: ContendedLock<Found>,
    findings: Findings,
    report: () => void,
  ): Promise<void> {
    const sinceMs = this.#clock.monoMs()
    const waitedMs = () => this.#clock.monoMs() - sinceMs
    const isOverdue = ({ idleMs = 0 }: Blocker): boolean => idleMs >= this.idleLimitMs
    let reported: BlockReason | undefined
    let previous: readonly Blocker[] = []
    // Even with a short limit, the waiter inspects its blockers once. So a caller that retries gets in eventually.
    if (await lock.tryLock(Math.min(SHORT_SLICE_MS, lock.limitMs / 2), false)) return
    while (true) {
      const blockers: Blocker[] = []
      const found = await lock.findBlockers()
      for (const blocker of found) {
        const outcome =
          blocker.token === 'lower' && isOverdue(blocker) ? await lock.terminateBlocker(blocker) : undefined
        if (outcome === 'ended') this.#reportEnd(key, token, blocker)
        else blockers.push(outcome === 'denied' ? { ...blocker, idleMs: undefined } : blocker)
      }
      // If the last blockers have just ended, they remain the cause of the wait until the next inspection.
      const causes = blockers.length > 0 ? blockers : found.length > 0 ? found : previous
      previous = found
      findings.because = reasonOf(causes)
      findings.connections = causes.map(({ connection }) => connection)
      // These waits do not resolve by themselves, and the application's limit may expire before the first report.
      const isStuck =
        findings.because === 'own-transaction'
          ? waitedMs() >= SHORT_SLICE_MS
          : findings.because === 'not-permitted' || blockers.some((one) => one.token === 'unknown' && isOverdue(one))
      if (isStuck && reported !== findings.because) {
        reported = findings.because
        report()
      }
      // A blocker that the waiter cannot see may be an earlier holder.
      const sliceMs =
        causes.length > 0 ? nextSliceMs(blockers, this.idleLimitMs) : Math.min(LONG_SLICE_MS, this.idleLimitMs)
      const leftMs = Math.max(1, lock.limitMs - waitedMs())
      if (await lock.tryLock(Math.min(sliceMs, leftMs), leftMs <= sliceMs)) return
    }
  }

  #reportWait(
    key: string,
    blockedMs: number,
    { because, connections }: Findings,
    advice = this.#advice ?? ADVICE[because],
  ): void {
    const named = [...connections.slice(0, NAMED_MAX), ...(connections.length > NAMED_MAX ? ['another one'] : [])]
    const blocker = named.length > 0 ? `connection ${named.join(' or ')}` : 'another connection'
    this.#events.report(
      { type: 'fence-blocked', key, blockedMs, because, connections, advice },
      {
        code: 'HOLDFAST_FENCE_BLOCKED',
        key: `${because} ${key}`,
        summary: `a transaction has waited ${Math.round(blockedMs / 1000)} s for ${JSON.stringify(key)}, which is locked by ${blocker}`,
        nextStep: advice,
      },
    )
  }

  #reportEnd(key: string, token: number, { connection, idleMs = 0 }: Blocker): void {
    this.#events.report(
      { type: 'transaction-ended', key, token, connection, idleMs },
      {
        code: 'HOLDFAST_TRANSACTION_ENDED',
        key,
        summary: `connection ${connection} was closed: it blocked ${JSON.stringify(key)} with a stale token, in a transaction that was idle for ${Math.round(idleMs / 1000)} s`,
        nextStep: 'Its writes were rolled back. Find out why the earlier holder froze or hung',
      },
    )
  }
}

function reasonOf(blockers: readonly Blocker[]): BlockReason {
  const has = (token: Blocker['token']) => blockers.some((blocker) => blocker.token === token)
  if (blockers.some(({ token, idleMs }) => token === 'lower' && idleMs === undefined)) return 'not-permitted'
  if (has('unknown')) return 'other-transaction'
  if (has('lower')) return 'earlier-holder'
  return has('same') ? 'own-transaction' : 'other-transaction'
}

/**
 * A waiter loses its place in the server's queue after each slice. So a new holder waits in long slices, until the next
 * blocker can be overdue. Other waiters use short slices: if their process freezes, they must leave the queue before
 * its first transaction is ended. Otherwise each of them would get the lock, and block it for another 30 seconds.
 */
function nextSliceMs(blockers: readonly Blocker[], idleLimitMs: number): number {
  const earlier = blockers.filter(({ token }) => token === 'lower' || token === 'unknown')
  if (earlier.length === 0) return SHORT_SLICE_MS
  const dueInMs = earlier.map(({ idleMs = 0 }) => (idleMs < idleLimitMs ? idleLimitMs - idleMs : REPORT_EVERY_MS))
  return Math.min(LONG_SLICE_MS, Math.max(250, Math.min(...dueInMs)))
}
