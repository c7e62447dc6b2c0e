// Checks that holders, leaders and owners of partitions take turns, and lists the warnings that any task may print.
import { expect } from 'vitest'
import type { Evidence, LogLine, Scenario } from './feature.js'

/** The steps under one key do not overlap, and a new lease has a higher token. `shortJobs` take a lease for each step. */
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
    expect(step.startMs, `two holders: ${bothSteps}`).toBeGreaterThanOrEqual(previous.endMs)
    const mayBeSameLease = step.process === previous.process && !leasePerStepJobs.includes(step.job)
    const minToken = previous.token + (mayBeSameLease ? 0 : 1)
    expect(step.token, `tokens do not rise: ${bothSteps}`).toBeGreaterThanOrEqual(minToken)
  }
}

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

/** The warnings that a task may print while its store is in trouble. */
export const storeFaultWarnings = ({ event }: Scenario): string[] =>
  STORE_FAULT_EVENTS.includes(event) ? ['HOLDFAST_LEASE_LOST', 'HOLDFAST_STORE_FAILING', 'HOLDFAST_WORK_FAILED'] : []
