// The streams that deliver etcd's events to waiters. A stream occupies a connection, and `fetch` cannot add keys to an
// open stream. So if a process has many waiters, they share one stream for all holders and queues under the prefix.
// That stream also carries the events of unrelated keys, so a process with few waiters opens a stream for each instead.

import type { Clock } from '../../../core/clock.js'
import { SetMap } from '../../shared/set-map.js'
import { Watcher } from '../../shared/watches/watcher.js'
import type { Gateway } from '../driver/gateway.js'
import { fromBase64, type KeyRange, type KeyValue, nextRevision } from '../driver/wire.js'
import { type KeyNames, prefixRange } from './names.js'

/** The most waiters that get their own streams. */
const OWN_STREAMS_MAX = 16
/** A stream may be half-open without any sign, so it ends after this long. */
const STREAM_MS = 30_000

interface WatchEvent {
  /** `DELETE`, or missing for a write. */
  readonly type?: string
  readonly kv: KeyValue
}

export type WatchEvents = AsyncIterable<WatchEvent>

interface StreamAnswer {
  readonly result?: { readonly canceled?: boolean; readonly events?: readonly WatchEvent[] }
  readonly error?: unknown
}

/** Opens a stream with the given watches. Yields their events until the stream ends or `signal` aborts. */
export async function* openWatchStream(
  gateway: Gateway,
  clock: Clock,
  creates: object[],
  signal: AbortSignal,
): WatchEvents {
  const body = creates.map((create) => JSON.stringify({ create_request: create })).join('\n')
  const ending = new AbortController()
  const end = () => ending.abort()
  signal.addEventListener('abort', end, { once: true })
  const timer = clock.setTimer(STREAM_MS, end)
  timer.keepAlive(false)
  try {
    for await (const line of gateway.stream('a watch', '/watch', body, ending.signal)) {
      const { result, error } = line as StreamAnswer
      if (error !== undefined || result?.canceled === true) return
      yield* result?.events ?? []
    }
  } finally {
    timer.cancel()
    signal.removeEventListener('abort', end)
    end()
  }
}

interface Subscriber {
  readonly buffered: WatchEvent[]
  /** Signals new events in `buffered`, and the end of the stream. */
  readonly watcher: Watcher
}

/** One shared stream. It opens when its first subscriber has read a revision, and ends with its last subscriber. */
class SharedStream {
  readonly ending = new AbortController()
  readonly all = new Set<Subscriber>()
  readonly byLock = new SetMap<Subscriber>()
  /** Once the stream is open, it delivers the events after this revision. */
  revision: bigint | undefined
}

export class SharedWatch {
  readonly #gateway: Gateway
  readonly #clock: Clock
  readonly #range: KeyRange
  readonly #waiters: () => number
  #stream = new SharedStream()

  constructor(gateway: Gateway, clock: Clock, prefix: string, waiters: () => number) {
    this.#gateway = gateway
    this.#clock = clock
    this.#range = prefixRange(`${prefix}h/`)
    this.#waiters = waiters
  }

  /**
   * Buffers the events of a lock's holder and queue until `signal` aborts. The caller then reads the lock, and passes
   * the revision of that read to the returned function. Returns undefined if the caller should open its own stream.
   */
  subscribe(names: KeyNames, signal: AbortSignal): ((revision: string) => WatchEvents) | undefined {
    if (this.#waiters() <= OWN_STREAMS_MAX) return undefined
    if (this.#stream.ending.signal.aborted) this.#stream = new SharedStream()
    const stream = this.#stream
    const lock = fromBase64(names.held)
    const watcher = new Watcher('', signal, () => {
      stream.all.delete(subscriber)
      stream.byLock.remove(lock, subscriber)
      if (stream.all.size === 0) stream.ending.abort()
    })
    const subscriber: Subscriber = { buffered: [], watcher }
    stream.all.add(subscriber)
    stream.byLock.add(lock, subscriber)
    return (revision) => this.#eventsAfter(revision, stream, subscriber)
  }

  async *#eventsAfter(revision: string, stream: SharedStream, { buffered, watcher }: Subscriber): WatchEvents {
    const read = BigInt(revision)
    if (stream.revision === undefined) void this.#open(stream, revision)
    // A later read has overtaken this one and opened the stream. The events in between are missing: read again.
    else if (read < stream.revision) return
    for await (const _ of watcher) yield* buffered.splice(0).filter(({ kv }) => BigInt(kv.mod_revision ?? 0) > read)
  }

  async #open(stream: SharedStream, revision: string): Promise<void> {
    stream.revision = BigInt(revision)
    const creates = [{ ...this.#range, start_revision: nextRevision(revision) }]
    try {
      for await (const event of openWatchStream(this.#gateway, this.#clock, creates, stream.ending.signal)) {
        const [lock = ''] = fromBase64(event.kv.key).split('\0')
        for (const { buffered, watcher } of stream.byLock.get(lock) ?? []) {
          buffered.push(event)
          watcher.wake()
        }
      }
      for (const { watcher } of stream.all) watcher.end()
    } catch (error) {
      for (const { watcher } of stream.all) watcher.fail(error)
    }
  }
}
