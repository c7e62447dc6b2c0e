// Shares one watch of the namespace among all waiters of a store. A half-open connection delivers neither events nor an
// error, so each watch is ended after a fixed time and then reopened. Changes can be missed between two watches, so
// every waiter reads its Lease again when a watch opens.
import type { Clock, Timer } from '../../../core/clock.js'
import { SetMap } from '../../shared/set-map.js'
import type { KubernetesLease, KubernetesWatch } from '../driver/client.js'
import { toStoreError } from '../driver/failure.js'

/** The server ends the watch after this long. The client aborts it GRACE_MS later. */
const WATCH_MS = 240_000
const GRACE_MS = 15_000
/** The pause before an ended watch is reopened. */
const PAUSE_MS = 1_000

/** The new state of a Lease. Null means deleted. Undefined means unknown: the waiter must read the Lease. */
type Change = KubernetesLease | null | undefined

interface Listener {
  changed(change: Change): void
  failed(error: unknown): void
}

export class SharedWatch {
  readonly #watch: KubernetesWatch
  readonly #namespace: string
  readonly #clock: Clock
  readonly #listeners = new SetMap<Listener>()
  #running: { abort(): void } | undefined
  #generation = 0
  #open = false
  #timer: Timer | undefined

  constructor(watch: KubernetesWatch, namespace: string, clock: Clock) {
    this.#watch = watch
    this.#namespace = namespace
    this.#clock = clock
  }

  /** Yields the changes of one Lease until the signal aborts. Throws if the watch fails. */
  async *watchLease(name: string, signal: AbortSignal): AsyncGenerator<Change> {
    const pending: Change[] = []
    let failed: { error: unknown } | undefined
    let wake: (() => void) | undefined
    const listener: Listener = {
      changed(change) {
        pending.push(change)
        wake?.()
      },
      failed(error) {
        failed = { error }
        wake?.()
      },
    }
    const stop = () => wake?.()
    this.#listeners.add(name, listener)
    signal.addEventListener('abort', stop)
    if (this.#open) pending.push(undefined)
    else if (this.#running === undefined) this.#begin()
    try {
      while (!signal.aborted) {
        if (failed !== undefined) throw failed.error
        if (pending.length > 0) {
          yield pending.shift()
          continue
        }
        await new Promise<void>((resolve) => {
          wake = resolve
        })
      }
    } finally {
      signal.removeEventListener('abort', stop)
      this.#listeners.remove(name, listener)
      if (this.#listeners.size === 0) this.close()
    }
  }

  close(): void {
    this.#generation++
    this.#timer?.cancel()
    this.#open = false
    const running = this.#running
    this.#running = undefined
    running?.abort()
  }

  #begin(): void {
    const generation = ++this.#generation
    const isOver = () => generation !== this.#generation
    this.#running = { abort: () => {} }
    const path = `/apis/coordination.k8s.io/v1/namespaces/${this.#namespace}/leases`
    const ended = (error?: unknown) => {
      if (isOver()) return
      this.close()
      if (error !== undefined && error !== null) {
        for (const listener of this.#allListeners())
          listener.failed(toStoreError(error, { verb: 'watch', namespace: this.#namespace }))
        return
      }
      if (this.#listeners.size > 0) this.#setTimer(PAUSE_MS, () => this.#begin())
    }
    this.#setTimer(WATCH_MS + GRACE_MS, () => ended())
    // `async` turns a synchronous exception into a rejection.
    const begin = async () =>
      this.#watch.watch(
        path,
        { timeoutSeconds: WATCH_MS / 1_000 },
        (type, object) => {
          if (isOver()) return
          // The server sends an ERROR event (410) when it has discarded the history that this watch needs. Reopening is
          // enough, because a new watch starts from the current state.
          if (type === 'ERROR') ended()
          else this.#dispatch(type, object)
        },
        (error) => ended(isEndOfStream(error) ? undefined : error),
      )
    begin().then(
      (running) => {
        if (isOver()) return running.abort()
        this.#running = running
        this.#open = true
        for (const listener of this.#allListeners()) listener.changed(undefined)
      },
      (error) => ended(error),
    )
  }

  #dispatch(type: string, object: KubernetesLease): void {
    const change = type === 'DELETED' ? null : object
    for (const listener of this.#listeners.get(object.metadata?.name ?? '') ?? []) listener.changed(change)
  }

  #allListeners(): Listener[] {
    return [...this.#listeners.values()].flatMap((listeners) => [...listeners])
  }

  #setTimer(ms: number, fn: () => void): void {
    this.#timer?.cancel()
    this.#timer = this.#clock.setTimer(ms, fn)
    this.#timer.keepAlive(false)
  }
}

/** Whether the watch has ended normally. Some Kubernetes clients report even a normal end as an error. */
function isEndOfStream(error: unknown): boolean {
  const { name = '', message = '' } = (error ?? {}) as { name?: string; message?: string }
  return error === undefined || error === null || name === 'AbortError' || /premature close|aborted/i.test(message)
}
