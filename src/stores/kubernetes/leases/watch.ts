// Shares one watch of the namespace among all callers of a store that are waiting for a Lease.
//
// A half-open connection delivers neither events nor an error, so each watch is ended after a fixed time and then
// reopened. Changes can be missed between two watches, so every waiter reads its Lease again when a watch opens.
import type { Clock, Timer } from '../../../core/clock.js'
import { SetMap } from '../../shared/set-map.js'
import type { KubernetesLease, KubernetesWatch } from '../driver/client.js'
import { toStoreError } from '../driver/failure.js'

/** The server ends the watch after this long. If it does not, the client aborts it `ABORT_GRACE_MS` later. */
const WATCH_TIMEOUT_MS = 240_000
const ABORT_GRACE_MS = 15_000
const REOPEN_DELAY_MS = 1_000

const DELETED = null
const MUST_READ = undefined
type LeaseChange = KubernetesLease | typeof DELETED | typeof MUST_READ

interface LeaseListener {
  changed(change: LeaseChange): void
  failed(error: unknown): void
}

export class SharedWatch {
  readonly #client: KubernetesWatch
  readonly #namespace: string
  readonly #clock: Clock
  readonly #listenersByName = new SetMap<LeaseListener>()
  /** Set while a watch is opening or open. */
  #request: { abort(): void } | undefined
  /** Increases whenever a watch opens or closes, so that late callbacks of an earlier watch are ignored. */
  #generation = 0
  #isOpen = false
  /** Aborts the current watch, or opens the next one. */
  #timer: Timer | undefined

  constructor(watch: KubernetesWatch, namespace: string, clock: Clock) {
    this.#client = watch
    this.#namespace = namespace
    this.#clock = clock
  }

  async *watchLease(name: string, signal: AbortSignal): AsyncGenerator<LeaseChange> {
    const pendingChanges: LeaseChange[] = []
    let failure: { error: unknown } | undefined
    let resumeLoop: (() => void) | undefined
    const listener: LeaseListener = {
      changed(change) {
        pendingChanges.push(change)
        resumeLoop?.()
      },
      failed(error) {
        failure = { error }
        resumeLoop?.()
      },
    }
    const onAbort = () => resumeLoop?.()

    this.#listenersByName.add(name, listener)
    signal.addEventListener('abort', onAbort)
    if (this.#isOpen) pendingChanges.push(MUST_READ)
    else if (this.#request === undefined) this.#openWatch()

    try {
      while (!signal.aborted) {
        if (failure !== undefined) throw failure.error
        if (pendingChanges.length > 0) {
          yield pendingChanges.shift()
          continue
        }
        await new Promise<void>((resolve) => {
          resumeLoop = resolve
        })
      }
    } finally {
      signal.removeEventListener('abort', onAbort)
      this.#listenersByName.remove(name, listener)
      if (this.#listenersByName.size === 0) this.close()
    }
  }

  close(): void {
    this.#generation++
    this.#timer?.cancel()
    this.#isOpen = false
    const request = this.#request
    this.#request = undefined
    request?.abort()
  }

  #openWatch(): void {
    const generation = ++this.#generation
    const isStale = () => generation !== this.#generation
    // A placeholder until the watch has opened, so that another waiter does not open a second one.
    this.#request = { abort: () => {} }
    const path = `/apis/coordination.k8s.io/v1/namespaces/${this.#namespace}/leases`

    const onWatchEnded = (error?: unknown) => {
      if (isStale()) return
      this.close()
      if (error !== undefined && error !== null) {
        for (const listener of this.#allListeners())
          listener.failed(toStoreError(error, { verb: 'watch', namespace: this.#namespace }))
        return
      }
      if (this.#listenersByName.size > 0) this.#replaceTimer(REOPEN_DELAY_MS, () => this.#openWatch())
    }
    this.#replaceTimer(WATCH_TIMEOUT_MS + ABORT_GRACE_MS, () => onWatchEnded())

    // `async` turns a synchronous exception into a rejection.
    const sendRequest = async () =>
      this.#client.watch(
        path,
        { timeoutSeconds: WATCH_TIMEOUT_MS / 1_000 },
        (type, lease) => {
          if (isStale()) return
          // The server sends an ERROR event (410) when it has discarded the history that this watch needs. Reopening is
          // enough, because a new watch starts from the current state.
          if (type === 'ERROR') onWatchEnded()
          else this.#dispatchEvent(type, lease)
        },
        (error) => onWatchEnded(isEndOfStream(error) ? undefined : error),
      )
    sendRequest().then(
      (request) => {
        if (isStale()) return request.abort()
        this.#request = request
        this.#isOpen = true
        for (const listener of this.#allListeners()) listener.changed(MUST_READ)
      },
      (error) => onWatchEnded(error),
    )
  }

  #dispatchEvent(type: string, lease: KubernetesLease): void {
    const change = type === 'DELETED' ? DELETED : lease
    for (const listener of this.#listenersByName.get(lease.metadata?.name ?? '') ?? []) listener.changed(change)
  }

  #allListeners(): LeaseListener[] {
    return [...this.#listenersByName.values()].flatMap((listeners) => [...listeners])
  }

  #replaceTimer(ms: number, fn: () => void): void {
    this.#timer?.cancel()
    this.#timer = this.#clock.setTimer(ms, fn)
    this.#timer.keepAlive(false)
  }
}

/** Some Kubernetes clients report even a normal end as an error. */
function isEndOfStream(error: unknown): boolean {
  const { name = '', message = '' } = (error ?? {}) as { name?: string; message?: string }
  return error === undefined || error === null || name === 'AbortError' || /premature close|aborted/i.test(message)
}
