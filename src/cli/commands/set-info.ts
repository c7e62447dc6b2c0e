// Finds a schedule set for `holdfast show`. `scheduleEach` creates a set: one schedule (entry) for each item of a list.
// A healthy set has no record of its own, so only its entries show that it exists. `show` can therefore miss a set
// whose list is empty, or whose name is also that of a task or a held lock.
import type { LeaseStore } from '../../index.js'
import type { Problem } from '../../tasks/health/problem-names.js'
import { detectProblems } from '../../tasks/health/problems.js'
import { buildScheduleSetStatus, type RecordLookup } from '../../tasks/health/records.js'
import { rethrowUnlessDenied } from '../../tasks/schedule/control.js'
import { createHealthReader, formatNextSteps, problemsTable } from './problems.js'
import { keyFitsStore } from './task-records.js'

const PROBLEMS_SHOWN = 20

/** The field names are those of `show --json`. */
export interface ScheduleSetInfo {
  /** How many schedules have a name that begins with `NAME:`. */
  readonly entries: number
  /** The problems of the set and of its entries. */
  readonly problems: readonly Problem[]
}

/** Returns undefined if `name` is not a schedule set. `records` are those of `name`. */
export async function readScheduleSet(
  store: LeaseStore,
  name: string,
  records: RecordLookup,
): Promise<ScheduleSetInfo | undefined> {
  const prefix = `${name}:`
  const set = buildScheduleSetStatus(name, records)
  const snapshot = keyFitsStore(store, prefix)
    ? await createHealthReader(store).read({ prefix, isPatient: true }).catch(rethrowUnlessDenied)
    : undefined
  const tasks = snapshot?.tasks.filter(({ kind }) => kind === 'schedule') ?? []
  if (set === undefined && tasks.length === 0) return undefined

  const problems = detectProblems({ nowMs: snapshot?.nowMs ?? Date.now(), tasks, locks: [], sets: set ? [set] : [] })
  return { entries: tasks.length, problems }
}

export function formatSetProblems({ problems }: ScheduleSetInfo): string {
  if (problems.length === 0) return ''
  const hiddenCount = problems.length - PROBLEMS_SHOWN
  const hiddenNote = hiddenCount > 0 ? `and ${hiddenCount} more; run holdfast check to see all\n` : ''
  return `\n${problemsTable(problems.slice(0, PROBLEMS_SHOWN))}${hiddenNote}\n${formatNextSteps(problems)}`
}
