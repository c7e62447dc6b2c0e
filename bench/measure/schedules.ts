// What the benchmark of schedules shares with its processes: the load, and the check of the runs.

export const LIMIT = 10
export const JOB_MS = 50
/** A tenth of the default, so that a stall of a second and a half can cost the lease. */
export const LEADER_TTL_MS = 3_000

/** One run of an entry's job. `startMs` and `endMs` are by the machine's monotonic clock. */
export interface Run {
  readonly id: number
  readonly startMs: number
  readonly endMs: number
  readonly endWallMs: number
}

/** For each time zone, the daily schedule that is due at `dueMs`. */
export const schedulesAt = (dueMs: number): { cron: string; timezone: string }[] =>
  Intl.supportedValuesOf('timeZone').map((timezone) => {
    const [hour, minute, second] = new Date(dueMs).toLocaleTimeString('en-GB', { timeZone: timezone }).split(':')
    return { cron: `${second} ${minute} ${hour} * * *`, timezone }
  })

/** Throws unless each of the entries ran exactly once, and at most `limit` ran together. */
export function checkRuns(runs: readonly Run[], entries: number, limit: number): void {
  const served = new Set(runs.map(({ id }) => id)).size
  if (served !== entries) throw new Error(`${served} of ${entries} entries ran`)
  if (runs.length > served) throw new Error(`${entries} entries had ${runs.length} runs`)
  const workingAt = (ms: number): number => runs.filter(({ startMs, endMs }) => startMs <= ms && ms < endMs).length
  const most = Math.max(...runs.map(({ startMs }) => workingAt(startMs)))
  if (most > limit) throw new Error(`${most} runs worked together, with a limit of ${limit}`)
}
