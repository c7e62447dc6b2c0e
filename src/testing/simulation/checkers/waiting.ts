// Checks that waiting is bounded (G8). After the faults have stopped, a key with waiters stays free for at most the
// scenario's `gapMsMax`. The bound is not zero, because a wake-up may be lost or the first waiter may have crashed. The
// next grant then comes one or two poll intervals late.

import { defaultLateMs } from '../../../core/hedged-call.js'
import { getOrInsert } from '../../../core/maps.js'
import type { History, Violation } from '../history.js'
import { findInHistory, isGrant } from './store-view.js'

/** How long a release or a single attempt waits for an answer that a fault has dropped. */
const ANSWER_MS_MAX = defaultLateMs(Number.POSITIVE_INFINITY, 0)

export function waiting({ facts, gapMsMax }: History): Violation | undefined {
  let healedMs = Number.POSITIVE_INFINITY
  /** The waiting calls of each key. */
  const queues = new Map<string, Map<string, { process: string; sinceMs: number }>>()
  /**
   * Records which process has passed which key to another process with `lease.detach()`. Each entry is the name of the
   * process, a space, and the key. Once a process has passed a key on, the check ignores that process's waits for the
   * key.
   */
  const passed = new Set<string>()
  /**
   * The calls that began a release or a single attempt during the faults. The waiters of the same process are queued
   * behind such a call, so their wait counts from its end. `unblockedMs` has that time for each process and key.
   */
  const blocking = new Set<string>()
  const unblockedMs = new Map<string, number>()
  const leave = (key: string, call: string) => queues.get(key)?.delete(call)

  return findInHistory(facts, (fact, view) => {
    if (fact.is === 'phase' && fact.phase === 'liveness') healedMs = fact.atMs
    // A caller of `coalesce` waits for the shared work to end, not for the key.
    if (fact.is === 'asked' && fact.waits && fact.program !== 'coalesce') {
      const queue = getOrInsert(queues, fact.key, () => new Map())
      queue.set(fact.call, { process: fact.process, sinceMs: fact.atMs })
    }
    if ((fact.is === 'worked' || (fact.is === 'asked' && !fact.waits)) && fact.atMs < healedMs) blocking.add(fact.call)
    if (fact.is === 'settled' && blocking.has(fact.call))
      unblockedMs.set(`${fact.process} ${fact.key}`, Math.min(fact.atMs, healedMs + ANSWER_MS_MAX))
    if (fact.is === 'passed') passed.add(`${fact.process} ${fact.key}`)
    if (fact.is === 'settled' || fact.is === 'holds') leave(fact.key, fact.call)
    if (fact.is === 'fault' && fact.fault === 'crash')
      for (const queue of queues.values())
        for (const [call, { process }] of queue) if (process === fact.process) queue.delete(call)
    if (fact.is !== 'served' || !isGrant(fact)) return undefined

    const last = view.latestLease(fact.key)
    const oldest = [...(queues.get(fact.key)?.values() ?? [])].find(
      ({ process }) => !passed.has(`${process} ${fact.key}`),
    )
    if (oldest === undefined || last?.claim === fact.claim) return undefined
    const freeMs = last === undefined ? 0 : (last.ended?.atMs ?? last.untilMs)
    const sinceMs = Math.max(oldest.sinceMs, unblockedMs.get(`${oldest.process} ${fact.key}`) ?? 0)
    const gapMs = fact.atMs - Math.max(freeMs, sinceMs, healedMs)
    if (gapMs <= gapMsMax) return undefined
    return {
      guarantee: 'G8',
      what: `${fact.key} was free for ${Math.round(gapMs)} ms although ${oldest.process} waited for it`,
      first: last?.ended ?? last?.extended,
      second: fact,
    }
  })
}
