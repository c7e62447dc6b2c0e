// Checks mutual exclusion for lock holders, leaders and partition owners, and lists the warnings that any task may
// print when its store fails.
import { expect } from 'vitest'
import type { Evidence, LogLine, Scenario } from './feature.js'

/**
 * Checks that the steps of work on each key do not overlap, and that each new lease has a higher token.
 * `leasePerStepJobs` acquire a new lease for each step, while other jobs may do many steps under one lease.
 */
export function expectMutualExclusion(
  { lines, storeWasUnsafe }: Evidence,
  leasePerStepJobs: readonly string[] = [],
): void {
  const steps = lines
    .filter(({ type, atMs }) => type === 'done' && !storeWasUnsafe(atMs))
    .sort((a, b) => a.startMs - b.startMs)

  const latestStepByKey = new Map<string, LogLine>()
  for (const step of steps) {
    const previous = latestStepByKey.get(step.key)
    latestStepByKey.set(step.key, step)
    if (previous === undefined) continue

    const bothSteps = JSON.stringify([previous, step])
    expect(step.startMs, `two holders at once: ${bothSteps}`).toBeGreaterThanOrEqual(previous.endMs)

    const mayBeSameLease = step.process === previous.process && !leasePerStepJobs.includes(step.job)
    const minToken = previous.token + (mayBeSameLease ? 0 : 1)
    expect(step.token, `tokens do not rise: ${bothSteps}`).toBeGreaterThanOrEqual(minToken)
  }
}

/** The events in which calls to the store can fail. */
export const STORE_FAULT_EVENTS = [
  'server-restart',
  'planned-failover',
  'failover-at-one-address',
  'half-open-connections',
  'slow-server',
  'migration',
  'restored-backup',
  'full-server',
  'changed-credentials',
  'silent-member',
]

/** The warnings that a task may print while its store is failing. */
export const storeFaultWarnings = ({ event }: Scenario): string[] =>
  STORE_FAULT_EVENTS.includes(event) ? ['HOLDFAST_LEASE_LOST', 'HOLDFAST_STORE_FAILING', 'HOLDFAST_WORK_FAILED'] : []
