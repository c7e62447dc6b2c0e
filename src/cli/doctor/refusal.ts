// Runs the probe of `holdfast check`, so that `doctor` never passes a store that refuses locks, even for a cause that
// none of its settings shows.

import type { LeaseStore } from '../../index.js'
import { LocksContext } from '../../locks/context.js'
import { probeStore } from '../../tasks/health/store-probe.js'
import { type Finding, finding, problem } from './finding.js'

export async function refusalFindings(store: LeaseStore): Promise<Finding[]> {
  // The other findings say whether the store responds.
  const reason = await probeStore(new LocksContext({ store })).catch(() => undefined)
  return reason === undefined ? [] : [finding('locks', 'refused', [], problem(reason))]
}
