// `findProblems` gives a program the problems that the web UI and `holdfast check` show.

import { ClosedError } from '../core/errors.js'
import type { LockMethods } from '../locks/locks.js'
import { HealthReader, storeDownSnapshot } from '../tasks/health/health-reader.js'
import { DEFAULT_THRESHOLDS, detectProblems } from '../tasks/health/problems.js'
import { getClientInternals } from './create-ui.js'

/** A problem, with the fields of `holdfast check --json`. */
export interface Problem {
  /** Such as `Run failed`. Later versions can add names. */
  readonly name: string
  /** The key or the task's name, without the client's prefix. Empty for `Store down`. */
  readonly key: string
  /** Plain text, which can quote your errors. Its wording can change. */
  readonly detail: string
  /** For a failed or missed run, the shell command that runs its time. It includes the client's prefix. */
  readonly command?: string
}

/**
 * Lists all keys of the client once, and returns their problems, most urgent first. A store that fails, or that would
 * refuse a lock, is the problem `Store down`. A key counts as stuck only if a caller waits for it at that moment.
 *
 * @throws `ClosedError` after `close`.
 * @example
 * ```ts
 * import { findProblems } from 'holdfast/ui'
 * for (const { name, key, detail } of await findProblems(leases)) console.warn(name, key, detail)
 * ```
 */
export async function findProblems(leases: LockMethods): Promise<Problem[]> {
  const { context } = getClientInternals(leases)
  if (context.closed) throw new ClosedError()

  const health = await new HealthReader(context).readAndProbe().catch((error: unknown) => {
    if (context.closed) throw new ClosedError()
    return storeDownSnapshot(error, context.timeline.wallMs)
  })
  return detectProblems(health, DEFAULT_THRESHOLDS, context.prefix)
}
