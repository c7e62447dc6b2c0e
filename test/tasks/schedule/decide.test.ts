// `decide` chooses a job's next step from its stored records. These cases follow the table of states in
// src/tasks/schedule/README.md row by row. The job runs every hour, and its latest run is usually that of 10:00.
import { expect, it } from 'vitest'
import { fixed } from '../../../src/index.js'
import { decide } from '../../../src/tasks/schedule/decide.js'
import { createNextTimeFn } from '../../../src/tasks/schedule/times.js'

const MINUTE = 60_000
const HOUR = 3_600_000
const DAY = 86_400_000
const TEN = 10 * HOUR
const TWO_PAST_TEN = TEN + 2 * MINUTE
const ELEVEN = 11 * HOUR

const RULES = {
  next: createNextTimeFn(HOUR),
  maxLateMs: 10 * MINUTE,
  minHoldMs: 0,
  restartInterrupted: true,
  retryFailed: fixed({ delayMs: MINUTE }),
  upSinceMs: 0,
}

// Progress records
const startedRun = { time: TEN, startedAt: TEN, holder: 'a', token: 1 }
const running = { last: TEN, run: startedRun, unfinished: { time: TEN, starts: 1 } }
const succeeded = { last: TEN, run: { ...startedRun, durationMs: 1, outcome: 'ok' as const } }
const failed = { last: TEN, run: { ...succeeded.run, outcome: 'failed' as const } }
const attemptPlanned = { last: TEN, run: { ...failed.run, attempt: 2, nextAttemptAt: TEN + 5 * MINUTE } }
/** `starts` counts the starts that crashed or lost their lease, but not those that a shutdown interrupted. */
const interrupted = (starts: number) => ({
  last: TEN,
  run: { ...succeeded.run, outcome: 'interrupted' as const },
  unfinished: { time: TEN, starts },
})

// Control records. `requestedAt` is the time that the manual run is for.
const paused = { pausedAt: TEN + 1 }
const runRequested = { requestedAt: TEN + MINUTE }
const retryRequested = { requestedAt: TEN, retriedAt: TEN + MINUTE }

// Decisions
const wait = { is: 'wait' }
const startRunOfEleven = { is: 'start', run: { time: ELEVEN, starts: 1 } }
const startManualRun = { is: 'start', run: { time: TEN + MINUTE, starts: 1, requested: true } }
const startManualRetry = { is: 'start', run: { time: TEN, starts: 1, requested: true, retry: true } }

// Each case has a title, and then the progress record, the control record, the current time and the expected decision.
// biome-ignore format: a table with each title on its own line
it.each([
  ['running or crashed: the crash is recorded before any other step',
    running, { ...paused, ...runRequested }, ELEVEN, { is: 'record-crash', run: startedRun }],

  ['interrupted by a crash: the run restarts as attempt 1, before a request or a due run',
    interrupted(1), runRequested, ELEVEN, { is: 'restart', run: { time: TEN, starts: 2, attempt: 1 } }],
  ['interrupted by a shutdown: a first attempt restarts without an attempt number, because nothing has failed',
    interrupted(0), {}, TWO_PAST_TEN, { is: 'restart', run: { time: TEN, starts: 1 } }],
  ['interrupted three times: the run is given up',
    interrupted(3), {}, TWO_PAST_TEN, { is: 'give-up', run: { time: TEN, starts: 3 }, because: 'too-many-starts' }],
  ['interrupted over a day ago: the run is given up',
    interrupted(2), {}, TEN + DAY + 2, { is: 'give-up', run: { time: TEN, starts: 2 }, because: 'too-old' }],
  ['interrupted and paused: the restart waits',
    interrupted(1), paused, TWO_PAST_TEN, wait],
  ['interrupted and requested for the same time: the request replaces the restart, even before a due run',
    interrupted(1), retryRequested, ELEVEN, startManualRetry],

  ['requested: the manual run starts, even during a pause',
    succeeded, { ...paused, ...runRequested }, ELEVEN, startManualRun],
  ['requested and due: the scheduled run goes first',
    succeeded, runRequested, ELEVEN, startRunOfEleven],
  ['requested before the last run started, and due: the request goes first',
    { ...succeeded, run: { ...succeeded.run, startedAt: TWO_PAST_TEN } }, runRequested, ELEVEN, startManualRun],
  ['requested while a scheduled run is too late: that run is recorded as skipped',
    succeeded, runRequested, ELEVEN + 11 * MINUTE, { is: 'skip', time: ELEVEN }],
  ['requested as a retry of a run that has succeeded: the request is dropped',
    succeeded, retryRequested, TWO_PAST_TEN, { is: 'drop-request', requestedAt: TEN }],
  ['requested while an attempt is due: the request goes first',
    attemptPlanned, retryRequested, TEN + 5 * MINUTE, startManualRetry],

  ['due: only the latest scheduled run starts',
    { last: 0 }, {}, ELEVEN + 10 * MINUTE, startRunOfEleven],
  ['due while an attempt is planned: the scheduled run goes first',
    attemptPlanned, {}, ELEVEN, startRunOfEleven],

  ['attempt planned: it starts when it is due, with the next number',
    attemptPlanned, {}, TEN + 5 * MINUTE, { is: 'attempt', run: { time: TEN, starts: 1, attempt: 3 } }],
  ['attempt planned for later: the job waits',
    attemptPlanned, {}, TWO_PAST_TEN, wait],
  ['attempt planned and paused: the attempt waits',
    attemptPlanned, paused, ELEVEN, wait],
  ['attempt planned, and the next run is too late: the attempt is dropped',
    attemptPlanned, {}, ELEVEN + 11 * MINUTE, { is: 'drop-attempt', run: attemptPlanned.run, because: 'next-time' }],
  ['attempt planned, and a pause has skipped the next run: the attempt is dropped',
    { ...attemptPlanned, last: ELEVEN + 1 }, {}, ELEVEN + 1,
    { is: 'drop-attempt', run: attemptPlanned.run, because: 'next-time' }],

  ['idle after a failure without a planned attempt: the job waits',
    failed, {}, ELEVEN - 1, wait],
  ['idle after downtime: the missed run is too late',
    succeeded, {}, ELEVEN + 11 * MINUTE, { is: 'too-late', time: ELEVEN }],
  ['paused: a due run does not start',
    succeeded, paused, ELEVEN, wait],
])('%s', (_, progress, control, nowMs, expected) => {
  expect(decide({ progress, control, rules: RULES, nowMs })).toEqual(expected)
})
