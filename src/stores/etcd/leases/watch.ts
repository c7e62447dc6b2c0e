// Wakes a waiting claim when the key may be free. The first waiter in the queue watches the holder. Each of the
// remaining waiters watches the waiter directly ahead, so a release wakes only one client. Each waiter also watches its
// own queue entry, to learn when the key is reserved for this waiter or when the entry expires.
//
// Events can be missed between two watch streams, so the key is read again whenever a stream ends (guarantee G8).
// Behind a proxy that cannot stream, every stream ends immediately. Streams are therefore reopened with backoff.

import { type Backoff, backoffMs } from '../../../core/backoff.js'
import type { Clock } from '../../../core/clock.js'
import { StoreError } from '../../../core/errors.js'
import type { Random } from '../../../core/random.js'
import { sleep } from '../../../core/sleep.js'
import type { Gateway } from '../driver/gateway.js'
import { after, before, get } from '../driver/wire.js'
import { heldBy, query, queueEntriesIn, readWaiterBefore } from './key.js'
import type { Names } from './names.js'

export interface WatchParts {
  readonly gateway: Gateway
  readonly clock: Clock
  readonly random: Random
  readonly names: Names
  readonly claim: string
  readonly signal: AbortSignal
  wake(): void
}

/** A stream that is silent for this long may be half-open, and is reopened. */
const SILENCE_MS = 30_000
const BACKOFF: Backoff = { minMs: 50, maxMs: 2_000 }

interface StreamAnswer {
  readonly result?: {
    readonly created?: boolean
    readonly canceled?: boolean
    readonly events?: readonly unknown[]
  }
  readonly error?: unknown
}

/** Runs until the signal aborts. Rejects on a permanent error, such as a missing permission. */
export async function follow(parts: WatchParts): Promise<void> {
  const { signal, random, clock } = parts
  let failures = 0
  while (!signal.aborted && !parts.gateway.closed) {
    try {
      const position = await readPosition(parts)
      if (signal.aborted) return
      if (position.mayBeFree) parts.wake()
      const sinceMs = clock.monoMs()
      const isChanged = await untilChanged(parts, position)
      if (isChanged || clock.monoMs() - sinceMs > BACKOFF.maxMs) failures = 0
      if (isChanged) continue
    } catch (error) {
      if (signal.aborted || parts.gateway.closed) return
      if (error instanceof StoreError && error.permanent) throw error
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

async function readPosition({ gateway, names, claim }: WatchParts): Promise<Position> {
  const deadline = gateway.deadline(undefined)
  const reads = [get({ key: names.held }), get({ key: names.waiting(claim) }), readWaiterBefore(names, undefined)]
  const first = await query(gateway, 'a read', reads, deadline)
  const own = first.responses?.[1]?.response_range?.kvs?.[0]
  let answer = first
  let [newest] = queueEntriesIn(first.responses?.[2])
  if (own !== undefined) {
    const place = before(own.create_revision ?? '1')
    answer = await query(gateway, 'a read', [get({ key: names.held }), readWaiterBefore(names, place)], deadline)
    newest = queueEntriesIn(answer.responses?.[1])[0]
  }
  const held = heldBy(answer.responses?.[0]?.response_range?.kvs?.[0])
  return {
    revision: answer.header?.revision ?? '0',
    before: newest?.kv.key ?? names.held,
    mayBeFree: held === undefined && newest === undefined,
  }
}

/** Resolves when the key must be read again: with true after an event, with false if the stream ended or timed out. */
async function untilChanged(
  { gateway, names, claim, clock, signal, wake }: WatchParts,
  position: Position,
): Promise<boolean> {
  const start_revision = after(position.revision)
  const creates = [
    { key: position.before, start_revision, filters: ['NOPUT'] },
    { key: names.waiting(claim), start_revision },
  ]
  const body = creates.map((create) => JSON.stringify({ create_request: create })).join('\n')
  const ending = new AbortController()
  const end = () => ending.abort()
  signal.addEventListener('abort', end, { once: true })
  const timer = clock.setTimer(SILENCE_MS, end)
  timer.keepAlive(false)
  try {
    for await (const line of gateway.stream('a watch', '/watch', body, ending.signal)) {
      const { result, error } = line as StreamAnswer
      if (error !== undefined || result?.canceled === true) return false
      for (const event of result?.events ?? []) {
        const { type, kv } = event as {
          type?: string
          kv?: { key?: string; create_revision?: string; mod_revision?: string }
        }
        const isOwn = kv?.key === names.waiting(claim)
        // The holder is gone. Only the first waiter watches the holder, so it is this waiter's turn. Without this call,
        // `follow` would still wake the waiter, but only after two more reads.
        if (kv?.key === names.held) wake()
        if (!isOwn) return true // The holder or waiter ahead is gone.
        if (type === 'DELETE' || kv?.create_revision !== kv?.mod_revision)
          wake() // This waiter's entry has expired, or the key was reserved for this waiter.
        else return true // This waiter has just joined the queue. `follow` must find the waiter ahead and watch it.
      }
    }
    return false
  } finally {
    timer.cancel()
    signal.removeEventListener('abort', end)
    ending.abort()
  }
}
