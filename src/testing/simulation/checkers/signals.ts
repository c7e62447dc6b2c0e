// G5: `lease.signal` aborts in time. In a running process the signal aborts before the lease can expire at the store.
// After the process was frozen or its machine slept, the signal aborts when the client next reads the clock.
import type { Fact, History, Violation } from '../history.js'
import { findInHistory } from './store-view.js'

/**
 * The client reads its clocks periodically to notice a missed deadline. This is the longest interval between two
 * readings, plus slack for a clock that runs slow.
 */
const intervalMs = ({ marginMs }: Holds) => Math.min(250, marginMs / 2) * 1.2 + 20

type Holds = Extract<Fact, { is: 'holds' }>

export function signals({ facts, allows }: History): Violation | undefined {
  if (allows.twoBelieve === true) return undefined
  const working = new Map<string, Holds>()
  // Detached leases have no signal to abort.
  const passed = new Set<string>()
  const still = new Map<string, number>()
  return findInHistory(facts, (fact, view) => {
    if (fact.is === 'fault' && (fact.fault === 'pause' || fact.fault === 'sleep'))
      still.set(fact.process, Math.max(still.get(fact.process) ?? 0, fact.untilMs ?? 0))
    if (fact.is === 'fault' && fact.fault === 'crash')
      for (const [claim, { process }] of working) if (process === fact.process) working.delete(claim)
    // Frozen processes resume when the faults stop.
    if (fact.is === 'phase') for (const [process, untilMs] of still) still.set(process, Math.min(untilMs, fact.atMs))
    if (fact.is === 'passed') passed.add(fact.claim)
    if (fact.is === 'holds' && fact.listens && !passed.has(fact.claim)) working.set(fact.claim, fact)
    if (fact.is === 'told' || fact.is === 'worked') working.delete(fact.claim)
    for (const holds of working.values()) {
      const hold = view.latestLeaseForClaim(holds.key, holds.claim)
      const endMs = hold?.claim === holds.claim ? (hold.ended?.atMs ?? hold.untilMs) : (hold?.since.atMs ?? 0)
      if (fact.atMs <= Math.max(endMs, still.get(holds.process) ?? 0) + intervalMs(holds)) continue
      return {
        guarantee: 'G5',
        what: `${holds.process} got no abort although its lease on ${holds.key} (token ${holds.token}) had ended`,
        first: hold?.ended ?? hold?.extended,
        second: fact,
      }
    }
    return undefined
  })
}
