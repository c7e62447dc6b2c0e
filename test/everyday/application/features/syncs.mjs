// A schedule set with one entry for each row of a table, a concurrency limit and retries. Half of the entries are due
// each second, and some fail on purpose. Release 2 does not list the last entry. `scale` is ignored, because with ten
// times the entries, a small machine would never get to the retries.
import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { scheduleEach } from 'holdfast'
import { hang, pause } from '../repeat.mjs'
import { runTaskUntilDone, untilStopping } from '../turns.mjs'

const ENTRY_COUNT = 6
const FAIL_ONCE_IDS = [0, 1]
const FAIL_ALWAYS_ID = 2
/** Only one entry hangs. A hung run keeps its permit for `maxHoldMs` and `drainMs`, so two would block all others. */
const HANG_ID = 3
const MAX_ATTEMPTS = 3

/** Returns an error to throw, and calls `onReport` when Holdfast reports it. deployment.ts ignores its warning. */
function plannedFailure(onReport) {
  const error = new Error('a planned failure')
  subscribe('holdfast:work-failed', function listener({ cause, retryInMs }) {
    if (cause !== error) return
    unsubscribe('holdfast:work-failed', listener)
    onReport(retryInMs)
  })
  return error
}

function startScheduleSet({ leases, settings, pool, log, nowMs }, onDone) {
  const { tenant, ttlMs, release, hangs, store } = settings
  const limit = ['postgres', 'redis', 'mysql', 'mongodb'].includes(store) ? 2 : 1
  const listedCount = ENTRY_COUNT + 1 - release
  const options = {
    list: async () => (await pool.query('select id, cron from syncs where id < $1', [listedCount])).rows,
    limit,
    retryFailed: ({ attempt }) => (attempt < MAX_ATTEMPTS ? 10 : null),
    ttlMs: 3 * ttlMs,
    finishOnShutdown: true,
    maxHoldMs: hangs ? ttlMs : undefined,
  }

  async function isFirstAttempt(id, time) {
    const sql = 'insert into sync_attempts values ($1, $2, $3) on conflict do nothing'
    return (await pool.query(sql, [tenant, id, time])).rowCount === 1
  }

  return scheduleEach(leases, 'sync', options, async (run) => {
    const { id } = run
    if (hangs && id === HANG_ID) await hang(log('hung', { job: 'sync' }))

    const attempt = { id, time: run.scheduledFor.getTime(), startMs: nowMs() }
    log('started', attempt)
    const fails = id === FAIL_ALWAYS_ID || (FAIL_ONCE_IDS.includes(id) && (await isFirstAttempt(id, attempt.time)))
    await pause(50, run.signal)
    const endMs = nowMs()
    if (run.signal.aborted || !run.held) return

    log('worked', { ...attempt, endMs, limit, fails })
    if (fails) throw plannedFailure((retryInMs) => log('reported', { ...attempt, retryInMs }))
    run.markDone()
    const job = FAIL_ONCE_IDS.includes(id) ? 'retry' : 'sync'
    log('done', { job })
    onDone?.(job)
  })
}

export function run(app) {
  startScheduleSet(app)
  return untilStopping(app)
}

export function runOnce(app) {
  const doneJobs = new Set()
  const wantedCount = app.settings.isAlone ? 2 : 1
  return runTaskUntilDone((done) => startScheduleSet(app, (job) => doneJobs.add(job).size === wantedCount && done()))
}
