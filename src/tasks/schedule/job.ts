// The checked settings of one `leases.schedule` call, and the sleep until a time of day, which the files of this folder
// share.
import type { Context } from '../../client/context.js'
import type { LeaseOptions } from '../../client/options.js'
import type { CallTimes } from '../../core/repeats.js'
import { sleep } from '../../core/sleep.js'
import type { CasRegister } from '../cas-register.js'
import type { Calendar } from './calendar.js'
import type { Description } from './description.js'
import { AHEAD_MS_MAX, type Rules } from './progress.js'
import type { Reports } from './reports.js'
import type { CurrentRun } from './types.js'

export interface Job extends Omit<Rules, 'upSinceMs'> {
  readonly name: string
  readonly description: Description
  readonly finishOnShutdown: boolean
  /** When `schedule` was called, on the client's timeline. */
  readonly addedMs: number
  readonly leaseOptions: LeaseOptions
  readonly ttlMs: number
  readonly callTimes: CallTimes
  readonly register: CasRegister
  readonly calendar: Calendar
  readonly reports: Reports
  work(run: CurrentRun): unknown
}

/**
 * Timers pause while the machine is suspended, and they ignore changes of the clock. A single long timer could thus
 * fire at the wrong time of day. So the scheduler wakes up at this interval and reads the clock again.
 */
const CLOCK_CHECK_MS = 30_000

/** Sleeps until a time of day. Returns early if the clock is set far back, because the next time then changes. */
export async function sleepUntil(context: Context, job: Job, time: number, signal: AbortSignal): Promise<void> {
  const { calendar, name, callTimes } = job
  const earliestMs = calendar.now() - AHEAD_MS_MAX
  for (let nowMs = calendar.now(); nowMs < time && nowMs > earliestMs && !signal.aborted; nowMs = calendar.now()) {
    await sleep(context.alarms, Math.min(time - nowMs, CLOCK_CHECK_MS), { signal })
    // The warning about the clocks asks for a correction, which only a new reading can show.
    if (!signal.aborted && calendar.skewMs() !== 0) void calendar.measure(context.prefix + name, callTimes)
  }
}
