// Checks that holders, leaders and owners of partitions take turns, and lists the warnings that any task may print.
import { expect } from 'vitest'
import type { Evidence, LogLine, Scenario } from './feature.js'

/** The steps under one key do not overlap, and a new lease has a higher token. `shortJobs` take a lease for each step. */
export function expectMutualExclusion({ lines, storeWasUnsafe }: Evidence, shortJobs: readonly string[] = []): void {
  const steps = lines.filter(({ type, at }) => type === 'done' && !storeWasUnsafe(at)).sort((a, b) => a.from - b.from)
  const latest = new Map<string, LogLine>()
  for (const step of steps) {
    const before = latest.get(step.key)
    latest.set(step.key, step)
    if (before === undefined) continue
    const both = JSON.stringify([before, step])
    expect(step.from, `two holders: ${both}`).toBeGreaterThanOrEqual(before.to)
    const mayBeSameLease = step.process === before.process && !shortJobs.includes(step.job)
    const lowest = before.token + (mayBeSameLease ? 0 : 1)
    expect(step.token, `tokens do not rise: ${both}`).toBeGreaterThanOrEqual(lowest)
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
