// The table of states in docs/internals/schedules.md, row by row. The job runs every hour.
import { expect, it } from 'vitest'
import { fixed } from '../../../src/index.js'
import { decide } from '../../../src/tasks/schedule/decide.js'
import { createNextTimeFn } from '../../../src/tasks/schedule/times.js'

const [MINUTE, HOUR, DAY] = [60_000, 3_600_000, 86_400_000]
const [TEN, ELEVEN] = [10 * HOUR, 11 * HOUR]
const RULES = {
  next: createNextTimeFn(HOUR),
  maxLateMs: 10 * MINUTE,
  minHoldMs: 0,
  restartInterrupted: true,
  retryFailed: fixed({ delayMs: MINUTE }),
  upSinceMs: 0,
}

const started = { time: TEN, startedAt: TEN, holder: 'a', token: 1 }
const running = { last: TEN, run: started, unfinished: { time: TEN, starts: 1 } }
const ok = { last: TEN, run: { ...started, durationMs: 1, outcome: 'ok' as const } }
const failed = { last: TEN, run: { ...ok.run, outcome: 'failed' as const } }
const planned = { last: TEN, run: { ...failed.run, attempt: 2, nextAttemptAt: TEN + 5 * MINUTE } }
const interrupted = (starts: number) => ({
  last: TEN,
  run: { ...ok.run, outcome: 'interrupted' as const },
  unfinished: { time: TEN, starts },
})
const paused = { pausedAt: TEN + 1 }
const request = { requestedAt: TEN + MINUTE }
const retry = { requestedAt: TEN, retriedAt: TEN + MINUTE }
const soon = TEN + 2 * MINUTE

const wait = { is: 'wait' }
const startEleven = { is: 'start', run: { time: ELEVEN, starts: 1 } }
const startRequested = { is: 'start', run: { time: TEN + MINUTE, starts: 1, requested: true } }
const startRetry = { is: 'start', run: { time: TEN, starts: 1, requested: true, retry: true } }

// biome-ignore format: a table with two lines for each case
it.each([
  ['running or crashed: the crash is recorded before any other step',
    running, { ...paused, ...request }, ELEVEN, { is: 'record-crash', run: started }],

  ['interrupted by a crash: the run restarts as attempt 1, before a request and a due time',
    interrupted(1), request, ELEVEN, { is: 'restart', run: { time: TEN, starts: 2, attempt: 1 } }],
  ['interrupted by a shutdown: a first attempt restarts without a number, because nothing has failed',
    interrupted(0), {}, soon, { is: 'restart', run: { time: TEN, starts: 1 } }],
  ['interrupted three times: the run is given up',
    interrupted(3), {}, soon, { is: 'give-up', run: { time: TEN, starts: 3 }, because: 'too-many-starts' }],
  ['interrupted over a day ago: the run is given up',
    interrupted(2), {}, TEN + DAY + 2, { is: 'give-up', run: { time: TEN, starts: 2 }, because: 'too-old' }],
  ['interrupted and paused: the restart waits',
    interrupted(1), paused, soon, wait],
  ['interrupted and requested for the same time: the request replaces the restart, even before a due time',
    interrupted(1), retry, ELEVEN, startRetry],

  ['requested: the requested time starts, even during a pause',
    ok, { ...paused, ...request }, ELEVEN, startRequested],
  ['requested and due: the scheduled time goes first',
    ok, request, ELEVEN, startEleven],
  ['requested before the last run, and due: the request goes first',
    { ...ok, run: { ...ok.run, startedAt: soon } }, request, ELEVEN, startRequested],
  ['requested while a time is too late: that time is recorded as skipped',
    ok, request, ELEVEN + 11 * MINUTE, { is: 'skip', time: ELEVEN }],
  ['requested as a retry of a time that has succeeded: the request is dropped',
    ok, retry, soon, { is: 'drop-request', requestedAt: TEN }],
  ['requested while an attempt is due: the request goes first',
    planned, retry, TEN + 5 * MINUTE, startRetry],

  ['due: the latest scheduled time starts',
    { last: 0 }, {}, ELEVEN + 10 * MINUTE, startEleven],
  ['due while an attempt is planned: the scheduled time goes first',
    planned, {}, ELEVEN, startEleven],

  ['attempt planned: it starts when it is due, with the next number',
    planned, {}, TEN + 5 * MINUTE, { is: 'attempt', run: { time: TEN, starts: 1, attempt: 3 } }],
  ['attempt planned for later: the job waits',
    planned, {}, soon, wait],
  ['attempt planned and paused: the attempt waits',
    planned, paused, ELEVEN, wait],
  ['attempt planned, and the next time is too late: the attempt is dropped',
    planned, {}, ELEVEN + 11 * MINUTE, { is: 'drop-attempt', run: planned.run, because: 'next-time' }],
  ['attempt planned, and a pause has skipped the next time: the attempt is dropped',
    { ...planned, last: ELEVEN + 1 }, {}, ELEVEN + 1, { is: 'drop-attempt', run: planned.run, because: 'next-time' }],

  ['idle after a failure without a planned attempt: the job waits',
    failed, {}, ELEVEN - 1, wait],
  ['idle after downtime: the time is too late',
    ok, {}, ELEVEN + 11 * MINUTE, { is: 'too-late', time: ELEVEN }],
  ['paused: a time that has passed does not start',
    ok, paused, ELEVEN, wait],
])('%s', (_, progress, control, nowMs, expected) => {
  expect(decide({ progress, control, rules: RULES, nowMs })).toEqual(expected)
})
