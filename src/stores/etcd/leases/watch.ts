// Wakes a waiting claim when the key may be free. The first waiter in the queue watches the holder. Each of the
// remaining waiters watches the waiter directly ahead, so a release wakes only one client. Each waiter also watches its
// own queue entry, to learn when the key is reserved for this waiter or when the entry expires. The events
// come from the waiter's own stream or, if the process has many waiters, from a shared stream (streams.ts).
//
// Events can be missed between two watch streams, so the key is read again whenever a stream ends (guarantee G8).
// Behind a proxy that cannot stream, every stream ends immediately. Streams are therefore reopened with backoff.

import { type Backoff, backoffMs } from '../../../core/backoff.js'
import type { Clock } from '../../../core/clock.js'
import { StoreError } from '../../../core/errors.js'
import type { Random } from '../../../core/random.js'
import { sleep } from '../../../core/sleep.js'
import type { Gateway } from '../driver/gateway.js'
import { get, nextRevision, parseStoredValue, previousRevision, type TxnOp } from '../driver/wire.js'
import type { TxnBatcher } from './batches.js'
import type { KeyNames, WaiterValue } from './names.js'
import { buildNewestWaiterRead, parseHolder, parseQueueEntries } from './snapshot.js'
import { openWatchStream, type SharedWatch, type WatchEvents } from './streams.js'

export interface KeyWatchOptions {
  readonly gateway: Gateway
  readonly batcher: TxnBatcher
  readonly sharedWatch: SharedWatch
  readonly clock: Clock
  readonly random: Random
  readonly names: KeyNames
  readonly claim: string
  readonly signal: AbortSignal
  wake(): void
}

const BACKOFF: Backoff = { minMs: 50, maxMs: 2_000 }

/** Runs until the signal aborts. Rejects on a permanent error, such as a missing permission. */
export async function watchForWakeUps(parts: KeyWatchOptions): Promise<void> {
  const { signal, random, clock } = parts
  let failures = 0
  while (!signal.aborted && !parts.gateway.isClosed) {
    const ending = new AbortController()
    const end = () => ending.abort()
    signal.addEventListener('abort', end, { once: true })
    try {
      // Subscribes before the read, so that the events that follow the read are buffered.
      const sharedEventsAfter = parts.sharedWatch.subscribe(parts.names, ending.signal)
      const position = await readPosition(parts)
      if (signal.aborted) return
      if (position.mayBeFree) parts.wake()
      const sinceMs = clock.monoMs()
      const events = sharedEventsAfter?.(position.revision) ?? ownEvents(parts, position, ending.signal)
      const isChanged = await untilChanged(parts, position, events)
      if (isChanged || clock.monoMs() - sinceMs > BACKOFF.maxMs) failures = 0
      if (isChanged) continue
    } catch (error) {
      if (signal.aborted || parts.gateway.isClosed) return
      if (error instanceof StoreError && error.permanent) throw error
    } finally {
      signal.removeEventListener('abort', end)
      end()
    }
    await sleep(clock, backoffMs(++failures, BACKOFF, random.unit()), { signal, keepAlive: false })
  }
}

interface Position {
  readonly revision: string
  /** The etcd key whose deletion this waiter awaits. */
  readonly before: string
  readonly mayBeFree: boolean
}

async function readPosition({ gateway, batcher, names, claim }: KeyWatchOptions): Promise<Position> {
  const deadline = gateway.createDeadline(undefined)
  const query = (success: TxnOp[]) => batcher.run('a read', names.held, { success }, deadline)
  const reads = [
    get({ key: names.held }),
    get({ key: names.queueEntry(claim) }),
    buildNewestWaiterRead(names, undefined),
  ]
  const first = await query(reads)
  const own = first.responses?.[1]?.response_range?.kvs?.[0]
  let answer = first
  let [newest] = parseQueueEntries(first.responses?.[2])
  if (own !== undefined) {
    const place = previousRevision(own.create_revision ?? '1')
    answer = await query([get({ key: names.held }), buildNewestWaiterRead(names, place)])
    newest = parseQueueEntries(answer.responses?.[1])[0]
  }
  const held = parseHolder(answer.responses?.[0]?.response_range?.kvs?.[0])
  return {
    revision: answer.header?.revision ?? '0',
    before: newest?.kv.key ?? names.held,
    mayBeFree: held === undefined && newest === undefined,
  }
}

function ownEvents(
  { gateway, clock, names, claim }: KeyWatchOptions,
  position: Position,
  signal: AbortSignal,
): WatchEvents {
  const start_revision = nextRevision(position.revision)
  const creates = [
    { key: position.before, start_revision, filters: ['NOPUT'] },
    { key: names.queueEntry(claim), start_revision },
  ]
  return openWatchStream(gateway, clock, creates, signal)
}

/** Resolves when the key must be read again: with true after an event, with false if the stream ended or timed out. */
async function untilChanged(
  { names, claim, wake }: KeyWatchOptions,
  position: Position,
  events: WatchEvents,
): Promise<boolean> {
  const own = names.queueEntry(claim)
  for await (const { type, kv } of events) {
    if (kv.key === own) {
      // This waiter's entry has expired, or the key was reserved for this waiter. A move of the entry to another etcd
      // lease is no reason to wake up.
      if (type === 'DELETE' || parseStoredValue<WaiterValue>(kv).reserved === true) wake()
      // This waiter has just joined the queue. `follow` must find the waiter ahead and watch it.
      else if (kv.create_revision === kv.mod_revision) return true
    } else if (kv.key === position.before && type === 'DELETE') {
      // The holder is gone. Only the first waiter watches the holder, so it is this waiter's turn. Without this call,
      // `follow` would still wake the waiter, but only after two more reads.
      if (kv.key === names.held) wake()
      return true
    }
  }
  return false
}
