// Wakes a waiter, identified by its claim, when the key may be free. To avoid a thundering herd, only the first waiter
// in the queue watches the holder, and every other waiter watches the one directly ahead. Each waiter also watches its
// own queue entry, to learn when the key is reserved for it or when the entry expires.
//
// Events can be missed between two streams, so the key is read again whenever a stream ends. Behind a proxy that cannot
// stream, every stream ends immediately, so streams are reopened with backoff.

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

const REOPEN_BACKOFF: Backoff = { minMs: 50, maxMs: 2_000 }

export async function watchForWakeUps(options: KeyWatchOptions): Promise<void> {
  const { signal, random, clock } = options
  let consecutiveFailures = 0
  while (!signal.aborted && !options.gateway.isClosed) {
    const controller = new AbortController()
    const abort = () => controller.abort()
    signal.addEventListener('abort', abort, { once: true })

    try {
      // Subscribes before the read, so that the events that follow the read are buffered.
      const sharedEventsAfter = options.sharedWatch.subscribe(options.names, controller.signal)
      const position = await readPosition(options)
      if (signal.aborted) return
      if (position.mayBeFree) options.wake()

      const openedAtMs = clock.monoMs()
      const events = sharedEventsAfter?.(position.revision) ?? openDedicatedStream(options, position, controller.signal)
      const hasChanged = await wakeUntilPositionChanges(options, position, events)
      if (hasChanged) {
        consecutiveFailures = 0
        continue
      }
      const hasStreamLasted = clock.monoMs() - openedAtMs > REOPEN_BACKOFF.maxMs
      if (hasStreamLasted) consecutiveFailures = 0
    } catch (error) {
      if (signal.aborted || options.gateway.isClosed) return
      if (error instanceof StoreError && error.permanent) throw error
    } finally {
      signal.removeEventListener('abort', abort)
      abort()
    }

    consecutiveFailures++
    await sleep(clock, backoffMs(consecutiveFailures, REOPEN_BACKOFF, random.unit()), { signal, keepAlive: false })
  }
}

interface QueuePosition {
  readonly revision: string
  /** The etcd key whose deletion this waiter awaits: the entry of the waiter ahead, or else the holder's key. */
  readonly predecessorKey: string
  readonly mayBeFree: boolean
}

async function readPosition({ gateway, batcher, names, claim }: KeyWatchOptions): Promise<QueuePosition> {
  const deadline = gateway.createDeadline(undefined)
  const runReads = (success: TxnOp[]) => batcher.run('a read', names.held, { success }, deadline)
  const reads = [
    get({ key: names.held }),
    get({ key: names.queueEntry(claim) }),
    buildNewestWaiterRead(names, undefined),
  ]
  const firstReply = await runReads(reads)
  const [, ownEntryRead, lastWaiterRead] = firstReply.responses ?? []
  const ownEntry = ownEntryRead?.response_range?.kvs?.[0]

  // A claim that has not joined the queue yet is behind the last waiter. A queued claim needs a second read.
  let latestReply = firstReply
  let [waiterAhead] = parseQueueEntries(lastWaiterRead)
  if (ownEntry !== undefined) {
    const revisionBeforeJoin = previousRevision(ownEntry.create_revision ?? '1')
    latestReply = await runReads([get({ key: names.held }), buildNewestWaiterRead(names, revisionBeforeJoin)])
    const [, waiterAheadRead] = latestReply.responses ?? []
    waiterAhead = parseQueueEntries(waiterAheadRead)[0]
  }

  const [holderRead] = latestReply.responses ?? []
  const held = parseHolder(holderRead?.response_range?.kvs?.[0])
  return {
    revision: latestReply.header?.revision ?? '0',
    predecessorKey: waiterAhead?.kv.key ?? names.held,
    mayBeFree: held === undefined && waiterAhead === undefined,
  }
}

function openDedicatedStream(
  { gateway, clock, names, claim }: KeyWatchOptions,
  position: QueuePosition,
  signal: AbortSignal,
): WatchEvents {
  const start_revision = nextRevision(position.revision)
  const watchRequests = [
    { key: position.predecessorKey, start_revision, filters: ['NOPUT'] },
    { key: names.queueEntry(claim), start_revision },
  ]
  return openWatchStream(gateway, clock, watchRequests, signal)
}

/** Resolves when the key must be read again: with true after an event, with false if the stream ended or timed out. */
async function wakeUntilPositionChanges(
  { names, claim, wake }: KeyWatchOptions,
  position: QueuePosition,
  events: WatchEvents,
): Promise<boolean> {
  const ownEntryKey = names.queueEntry(claim)
  for await (const { type, kv } of events) {
    if (kv.key === ownEntryKey) {
      // This waiter's entry has expired, or the key was reserved for this waiter. A move of the entry to another etcd
      // lease is no reason to wake up.
      if (type === 'DELETE' || parseStoredValue<WaiterValue>(kv).reserved === true) wake()
      // This waiter has just joined the queue, so the caller must find the waiter ahead and watch it.
      else if (kv.create_revision === kv.mod_revision) return true
    } else if (kv.key === position.predecessorKey && type === 'DELETE') {
      // The holder is gone. Only the first waiter watches the holder, so it is this waiter's turn. Without this call,
      // the next read of the position would still wake the waiter, but two requests later.
      if (kv.key === names.held) wake()
      return true
    }
  }
  return false
}
