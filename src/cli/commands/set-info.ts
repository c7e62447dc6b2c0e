// Finds a set of `scheduleEach` for `show`. A healthy set has no record of its own, so its entries show that it exists.
// `show` can therefore miss a set whose list is empty, or whose name is also that of a task or a held lock.
import type { LeaseStore } from '../../index.js'
import type { Problem } from '../../tasks/health/problem-names.js'
import { problemsOf } from '../../tasks/health/problems.js'
import { type Records, setFactsOf } from '../../tasks/health/records.js'
import { unlessDenied } from '../../tasks/schedule/control.js'
import { fitsStore } from './library-keys.js'
import { nextSteps, problemsTable, readerOf } from './problems.js'

const PROBLEMS_SHOWN = 20

/** The field names are those of `show --json`. */
export interface SetInfo {
  /** How many schedules have a name that begins with `NAME:`. */
  readonly entries: number
  /** The problems of the set and of its entries. */
  readonly problems: readonly Problem[]
}

/** Lists the keys that begin with `name:`. Returns undefined if there is no such set. `records` are those of `name`. */
export async function readSet(store: LeaseStore, name: string, records: Records): Promise<SetInfo | undefined> {
  const prefix = `${name}:`
  const set = setFactsOf(name, records)
  const listed = fitsStore(store, prefix)
    ? await readerOf(store).read({ prefix, isPatient: true }).catch(unlessDenied)
    : undefined
  const tasks = listed?.tasks.filter(({ kind }) => kind === 'schedule') ?? []
  if (set === undefined && tasks.length === 0) return undefined
  const problems = problemsOf({ nowMs: listed?.nowMs ?? Date.now(), tasks, locks: [], sets: set ? [set] : [] })
  return { entries: tasks.length, problems }
}

export function setProblemsText({ problems }: SetInfo): string {
  if (problems.length === 0) return ''
  const more = problems.length - PROBLEMS_SHOWN
  const rest = more > 0 ? `and ${more} more; run holdfast check to see all\n` : ''
  return `\n${problemsTable(problems.slice(0, PROBLEMS_SHOWN))}${rest}\n${nextSteps(problems)}`
}
