// Clients that wait for a lock learn of changes through etcd's watch streams. A stream occupies a connection, and
// `fetch` cannot add keys to an open stream. So there are two modes:
// - With many waiters, `SharedWatch` opens one stream for all locks under the prefix, and routes its events by lock.
// - With few waiters, each opens its own stream, because the shared one also carries the events of unrelated locks.

import type { Clock } from '../../../core/clock.js'
import { SetMap } from '../../shared/set-map.js'
import { Watcher } from '../../shared/watches/watcher.js'
import type { Gateway } from '../driver/gateway.js'
import { fromBase64, type KeyRange, type KeyValue, nextRevision } from '../driver/wire.js'
import { type KeyNames, prefixRange } from './names.js'

const DEDICATED_STREAMS_MAX = 16
/** A stream may be half-open without any sign, so it ends after this long. */
const STREAM_LIFETIME_MS = 30_000

interface WatchEvent {
  /** `DELETE`, or missing for a write. */
  readonly type?: string
  readonly kv: KeyValue
}

export type WatchEvents = AsyncIterable<WatchEvent>

interface WatchMessage {
  readonly result?: { readonly canceled?: boolean; readonly events?: readonly WatchEvent[] }
  readonly error?: unknown
}

export async function* openWatchStream(
  gateway: Gateway,
  clock: Clock,
  watchRequests: object[],
  signal: AbortSignal,
): WatchEvents {
  const body = watchRequests.map((request) => JSON.stringify({ create_request: request })).join('\n')
  const controller = new AbortController()
  const abort = () => controller.abort()
  signal.addEventListener('abort', abort, { once: true })
  const timer = clock.setTimer(STREAM_LIFETIME_MS, abort)
  timer.keepAlive(false)

  try {
    for await (const line of gateway.stream('a watch', '/watch', body, controller.signal)) {
      const { result, error } = line as WatchMessage
      if (error !== undefined || result?.canceled === true) return
      yield* result?.events ?? []
    }
  } finally {
    timer.cancel()
    signal.removeEventListener('abort', abort)
    abort()
  }
}

interface Subscriber {
  readonly buffered: WatchEvent[]
  /** Signals new events in `buffered`, and the end of the stream. */
  readonly watcher: Watcher
}

/** One shared stream. It opens when its first subscriber has read a revision, and ends with its last subscriber. */
class SharedStream {
  readonly controller = new AbortController()
  readonly subscribers = new Set<Subscriber>()
  readonly subscribersByLock = new SetMap<Subscriber>()
  /** Once the stream is open, it delivers the events after this revision. */
  openedAtRevision: bigint | undefined
}

export class SharedWatch {
  readonly #gateway: Gateway
  readonly #clock: Clock
  readonly #allLocksRange: KeyRange
  readonly #countWaiters: () => number
  #stream = new SharedStream()

  constructor(gateway: Gateway, clock: Clock, prefix: string, countWaiters: () => number) {
    this.#gateway = gateway
    this.#clock = clock
    this.#allLocksRange = prefixRange(`${prefix}h/`)
    this.#countWaiters = countWaiters
  }

  /**
   * Returns undefined if the caller should open its own stream. Otherwise, three steps ensure that no event is missed:
   * 1. This method starts buffering the events of the lock's holder and queue, until `signal` aborts.
   * 2. The caller reads the lock.
   * 3. It passes the revision of that read to the returned function, which yields all later events.
   */
  subscribe(names: KeyNames, signal: AbortSignal): ((revision: string) => WatchEvents) | undefined {
    if (this.#countWaiters() <= DEDICATED_STREAMS_MAX) return undefined
    if (this.#stream.controller.signal.aborted) this.#stream = new SharedStream()
    const stream = this.#stream

    const lockName = fromBase64(names.held)
    const watcher = new Watcher('', signal, () => {
      stream.subscribers.delete(subscriber)
      stream.subscribersByLock.remove(lockName, subscriber)
      if (stream.subscribers.size === 0) stream.controller.abort()
    })
    const subscriber: Subscriber = { buffered: [], watcher }

    stream.subscribers.add(subscriber)
    stream.subscribersByLock.add(lockName, subscriber)
    return (revision) => this.#eventsAfter(revision, stream, subscriber)
  }

  async *#eventsAfter(revision: string, stream: SharedStream, { buffered, watcher }: Subscriber): WatchEvents {
    const readRevision = BigInt(revision)
    if (stream.openedAtRevision === undefined) void this.#openAndDispatch(stream, revision)
    // The stream was opened at a later revision, so events are missing. Returning makes the caller read the lock again.
    else if (readRevision < stream.openedAtRevision) return

    for await (const _ of watcher)
      yield* buffered.splice(0).filter(({ kv }) => BigInt(kv.mod_revision ?? 0) > readRevision)
  }

  async #openAndDispatch(stream: SharedStream, revision: string): Promise<void> {
    stream.openedAtRevision = BigInt(revision)
    const watchRequests = [{ ...this.#allLocksRange, start_revision: nextRevision(revision) }]
    try {
      for await (const event of openWatchStream(this.#gateway, this.#clock, watchRequests, stream.controller.signal)) {
        // The name of a queue entry is the lock's name, a NUL, and the waiter's id.
        const [lockName = ''] = fromBase64(event.kv.key).split('\0')
        for (const { buffered, watcher } of stream.subscribersByLock.get(lockName) ?? []) {
          buffered.push(event)
          watcher.wake()
        }
      }
      for (const { watcher } of stream.subscribers) watcher.end()
    } catch (error) {
      for (const { watcher } of stream.subscribers) watcher.fail(error)
    }
  }
}
