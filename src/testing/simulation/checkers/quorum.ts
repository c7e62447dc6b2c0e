// Checks exclusion, rising tokens, deadlines and progress (G1, G2, G5, G8) for quorums and for stores without a clock.
// With these stores, no single clock decides when a lease expires. "True time" is the simulation's own time. The clock
// of each quorum node runs a little faster or slower than true time.
import { getOrInsert } from '../../../core/maps.js'
import type { Fact, History, Violation } from '../history.js'
import { StoreView, type TrackedLease } from './store-view.js'

/**
 * While `lease.held` is true, a majority of the nodes must have the lease. If nodes lose their data, a rightful holder
 * can lose its majority. Such scenarios skip this check, and rely on the checker `turns` below.
 */
export function majority({ facts, allows, nodeRates }: History): Violation | undefined {
  if (nodeRates === undefined || allows.twoBelieve === true || allows.forgets === true) return undefined
  const views = nodeRates.map(() => new StoreView())
  for (const fact of facts) {
    if (fact.is === 'looked' && fact.held) {
      const holds = views.map((view) => view.latestLease(fact.key))
      const saying = holds.filter(
        (hold, node) =>
          hold?.claim === fact.claim && hold.ended === undefined && fact.atMs < trueEndMs(hold, nodeRates[node] ?? 1),
      )
      if (saying.length <= nodeRates.length / 2)
        return {
          guarantee: 'G5',
          what: `${fact.process} considers itself the holder of ${fact.key} (token ${fact.token}), but only ${saying.length} of ${nodeRates.length} nodes say so`,
          first: holds.find((hold) => hold !== undefined && hold.claim !== fact.claim)?.since,
          second: fact,
        }
    }
    if ('node' in fact && fact.node !== undefined) views[fact.node]?.apply(fact)
  }
  return undefined
}

/** When a lease expires at a node, in true time. */
const trueEndMs = ({ untilMs, extended }: TrackedLease, rate: number) =>
  extended.atMs + (untilMs - extended.storeMs) / rate

/**
 * While callers wait for a key, the key must get a holder within `gapMsMax`. A claim counts as a holder only if a
 * majority of the nodes has granted it. Normally this is checked only after the faults have stopped. In scenarios with
 * `minorityDown`, it is checked during the whole run.
 */
export function progress({ facts, nodeRates, gapMsMax, minorityDown }: History): Violation | undefined {
  if (nodeRates === undefined) return undefined
  const views = nodeRates.map(() => new StoreView())
  const keys = new Map<string, Demand>()
  let fromMs = minorityDown === true ? 0 : Number.POSITIVE_INFINITY
  for (const fact of facts) {
    if (fact.is === 'phase' && fact.phase === 'liveness') fromMs = Math.min(fromMs, fact.atMs)
    if ('node' in fact && fact.node !== undefined) views[fact.node]?.apply(fact)
    if (fact.is === 'fault' && fact.fault === 'crash')
      for (const { waiting } of keys.values())
        for (const [call, process] of waiting) if (process === fact.process) waiting.delete(call)
    if (!('key' in fact)) continue
    const demand = getOrInsert(keys, fact.key, () => ({ waiting: new Map(), since: fact, heldUntilMs: 0 }))
    const gapMs = fact.atMs - Math.max(fromMs, demand.since.atMs, demand.heldUntilMs)
    if (demand.waiting.size > 0 && gapMs > gapMsMax) {
      const what = `${fact.key} had no holder for ${Math.round(gapMs)} ms although callers waited for it`
      return { guarantee: 'G8', what, first: demand.since, second: fact }
    }
    if (demand.waiting.size === 0) demand.since = fact
    // A caller of `coalesce` waits for the shared work to end, not for the key.
    if (fact.is === 'asked' && fact.waits && fact.program !== 'coalesce') demand.waiting.set(fact.call, fact.process)
    if (fact.is === 'holds' || fact.is === 'settled') demand.waiting.delete(fact.call)
    if (fact.is === 'served')
      demand.heldUntilMs = majorityEndMs(views, nodeRates, fact.key) ?? Math.min(demand.heldUntilMs, fact.atMs)
  }
  return undefined
}

/** The callers that wait for one key. */
interface Demand {
  /** The process of each waiting call. */
  readonly waiting: Map<string, string>
  /** The key has had waiting callers ever since this fact. */
  since: Fact
  /** The end of the last lease that had a majority, in true time. */
  heldUntilMs: number
}

/**
 * Finds the claim that holds the key on a majority of the nodes. Its lease expires on one node after another. Returns
 * the true time at which too few nodes are left for a majority. Returns undefined if no claim has a majority.
 */
function majorityEndMs(views: readonly StoreView[], rates: readonly number[], key: string): number | undefined {
  const endsByClaim = new Map<string, number[]>()
  for (const [node, view] of views.entries()) {
    const hold = view.latestLease(key)
    if (hold === undefined || hold.ended !== undefined) continue
    getOrInsert(endsByClaim, hold.claim, () => []).push(trueEndMs(hold, rates[node] ?? 1))
  }
  const endsMs = [...endsByClaim.values()].find(({ length }) => length > views.length / 2)
  return endsMs?.sort((a, b) => b - a)[Math.floor(views.length / 2)]
}

type OfLease = Extract<Fact, { is: 'holds' | 'looked' }>

/** Holders take turns: once `lease.held` is true for a later holder, it is false for every earlier holder. */
export function turns({ facts, allows, decides }: History): Violation | undefined {
  if (decides === 'store' || allows.twoBelieve === true) return undefined
  const last = new Map<string, OfLease>()
  const over = new Map<string, OfLease>()
  for (const fact of facts) {
    if (fact.is !== 'holds' && !(fact.is === 'looked' && fact.held)) continue
    const later = over.get(fact.claim)
    if (later !== undefined)
      return {
        guarantee: 'G1',
        what: `${fact.process} considers itself the holder of ${fact.key} (token ${fact.token}) after ${later.process} (token ${later.token}) has acquired it`,
        first: later,
        second: fact,
      }
    const before = last.get(fact.key)
    if (before !== undefined && before.claim !== fact.claim) over.set(before.claim, fact)
    last.set(fact.key, fact)
  }
  return undefined
}

/** If caller A has acquired a key, and caller B asks for that key afterwards, B must get a higher token than A. */
export function rising({ facts, decides }: History): Violation | undefined {
  if (decides === 'store') return undefined
  const askedAt = new Map<string, number>()
  /** The acquisitions of each key, in order. */
  const begun = new Map<string, OfLease[]>()
  const known = new Set<string>()
  for (const fact of facts) {
    if (fact.is === 'asked') askedAt.set(fact.call, fact.atMs)
    if (fact.is !== 'holds' || known.has(fact.claim)) continue
    known.add(fact.claim)
    const before = begun.get(fact.key) ?? []
    const askedMs = askedAt.get(fact.call) ?? 0
    const clash = before.find((other) => other.atMs <= askedMs && other.token >= fact.token)
    if (clash !== undefined)
      return {
        guarantee: 'G2',
        what: `token ${fact.token} of ${fact.key} is granted after ${clash.token}`,
        first: clash,
        second: fact,
      }
    begun.set(fact.key, [...before, fact])
  }
  return undefined
}
