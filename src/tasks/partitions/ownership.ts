// Serves one partition for as long as this process holds its lease. The lease is released only after the running calls
// have ended. If they outlast `drainMs`, this process keeps the lease and starts a new term: a period of serving with a
// fresh abort signal. That way a hung call does not block the calls for other ids.
import type { Lease } from '../../client/lease.js'
import { describeDuration } from '../../core/durations.js'
import { sleep } from '../../core/sleep.js'
import { PAUSE_MS_MAX } from '../backoff.js'
import { lead } from '../election/elect.js'
import { type BackgroundTask, type Failure, isCausedByAbort } from '../task.js'
import type { Group } from './group.js'
import { Term } from './term.js'

export class Ownership {
  /**
   * The running calls of `partitions.run`, and the running writes of a cache. A call maps to a function that lets the
   * next call for its id start without waiting for it.
   */
  readonly #calls = new Map<Promise<unknown>, (() => void) | undefined>()
  readonly #group: Group
  readonly #election: BackgroundTask
  readonly #lease: Lease
  #term: Term
  #isPrepared = false
  /** When this process began to move the partition to another process. */
  #movingSinceMs: number | undefined
  /** Set until the calls that outlasted the previous term have ended. */
  #blocked: { readonly sinceMs: number; reportedMs: number } | undefined

  constructor(group: Group, election: BackgroundTask, lease: Lease, partition: number) {
    this.#group = group
    this.#election = election
    this.#lease = lease
    this.#term = new Term(lease, partition)
  }

  /** The application's lease, while new calls are accepted. */
  get accepting(): Term | undefined {
    return this.#isPrepared && !this.#term.signal.aborted ? this.#term : undefined
  }

  /** Like `accepting`, but also defined while the lease is only held for calls that are still running. */
  get leaseOfCalls(): Term | undefined {
    return this.#calls.size > 0 && this.#lease.held ? this.#term : this.accepting
  }

  /** Delays a move of the partition to another process until `call` has ended. `call` must not reject. */
  track(call: Promise<unknown>, abandon?: () => void): void {
    if (!this.#calls.has(call)) void call.then(() => this.#calls.delete(call))
    this.#calls.set(call, abandon)
  }

  /** Resolves when the lease may be released. */
  async run(): Promise<void> {
    for (;;) {
      const failure = await this.#serve(this.#term)
      const endedMs = this.#movingSinceMs ?? this.#now()
      this.#term.end()
      if (await this.#drain(endedMs)) {
        this.#abandonCalls(endedMs)
        if (this.#movingSinceMs !== undefined) this.#election.abort()
        if (failure === undefined) return
        throw failure.cause
      }
      if (failure !== undefined) this.#election.reportFailure(failure.cause)
      this.#keep(endedMs)
    }
  }

  /**
   * Starts a move, unless the calls that blocked the previous move are still running. Called at each poll while the
   * move is due.
   */
  move(): void {
    const { host, forceMoves, pollMs } = this.#group
    if (this.#blocked !== undefined && !forceMoves) {
      if (this.#now() - this.#blocked.reportedMs >= PAUSE_MS_MAX) this.#reportBlocked(this.#blocked)
      return
    }
    this.#movingSinceMs ??= this.#now()
    // If the move is still unfinished after `drainMs`, then `work` is ignoring its signal. Abort the election (the task
    // that holds the lease), because that task reports overdue work.
    const hasHungWork = this.#now() - this.#movingSinceMs > host.drainMs + pollMs
    if (this.#calls.size === 0 || forceMoves || hasHungWork) this.#election.abort()
    else this.#term.end()
  }

  async #serve(term: Term): Promise<Failure | undefined> {
    const { host, prepare, work } = this.#group
    try {
      await prepare?.(term)
      const { signal } = term
      if (signal.aborted) return undefined
      this.#isPrepared = true
      if (work === undefined) await new Promise((resolve) => signal.addEventListener('abort', resolve))
      else await lead(host, term, work)
      return undefined
    } catch (cause) {
      return isCausedByAbort(cause, term.signal) ? undefined : { cause }
    } finally {
      this.#isPrepared = false
    }
  }

  /**
   * Waits for the running calls. Returns false if they outlast `drainMs` and this process can go on as the owner.
   * Calls under a lost lease are not awaited, since they fail in any case.
   */
  async #drain(sinceMs: number): Promise<boolean> {
    const { host, forceMoves } = this.#group
    const lease = this.#lease
    const ended = new AbortController()
    void this.#noCalls().then(() => ended.abort())
    while (!ended.signal.aborted && lease.held) {
      const leftMs = lease.signal.aborted ? lease.remainingMs : sinceMs + host.drainMs - this.#now()
      if (leftMs <= 0 && !lease.signal.aborted) return forceMoves
      await sleep(host.context.alarms, leftMs, { signal: ended.signal, keepAlive: false })
    }
    return true
  }

  /** Waits in a loop, because a call can start a cache write that ends later than the call. */
  async #noCalls(): Promise<void> {
    while (this.#calls.size > 0) await Promise.all(this.#calls.keys())
  }

  /**
   * With `forceMoves` or `maxHoldMs`: if a call ignores its signal for `drainMs`, the next call for the same id may
   * start.
   */
  #abandonCalls(endedMs: number): void {
    const { host, forceMoves, leaseOptions } = this.#group
    if (this.#calls.size === 0 || !(forceMoves || Number.isFinite(host.settings(leaseOptions).maxHoldMs))) return
    const abandonAll = (): void => {
      for (const abandon of this.#calls.values()) abandon?.()
    }
    host.context.alarms.set(endedMs + host.drainMs, abandonAll, false)
  }

  #keep(sinceMs: number): void {
    const blocked = { sinceMs, reportedMs: sinceMs }
    this.#blocked = blocked
    this.#reportBlocked(blocked)
    void Promise.all(this.#calls.keys()).then(() => {
      if (this.#blocked === blocked) this.#blocked = undefined
    })
    this.#movingSinceMs = undefined
    this.#term = new Term(this.#lease, this.#term.partition)
  }

  #reportBlocked(blocked: { readonly sinceMs: number; reportedMs: number }): void {
    const { key } = this.#lease
    blocked.reportedMs = this.#now()
    const blockedMs = blocked.reportedMs - blocked.sinceMs
    this.#group.host.context.events.report(
      { type: 'move-blocked', key, blockedMs },
      {
        code: 'HOLDFAST_MOVE_BLOCKED',
        key,
        summary: `a running call has kept the partition ${JSON.stringify(key)} from moving for ${describeDuration(blockedMs)}`,
        nextStep:
          'This process goes on serving it. Give the call a timeout, or set forceMoves if its writes are fenced',
      },
    )
  }

  #now(): number {
    return this.#group.host.context.timeline.now()
  }
}
