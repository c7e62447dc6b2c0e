// The queue of requests that wait for their turn.
import { expect, it } from 'vitest'
import { type LimitedRequest, RequestLimiter } from '../../src/core/request-limiter.js'
import { Timeline } from '../../src/core/timeline.js'
import { VirtualClock } from '../../src/testing/index.js'

/** The minimum limit, and the only one for a store that does not batch. */
const LIMIT_MIN = 64
const ANSWERS = 300

it('50,000 queued requests that each fail at once are all sent, without a stack overflow', () => {
  const timeline = new Timeline(new VirtualClock())
  const limit = new RequestLimiter(timeline)
  let sent = 0
  const pending: LimitedRequest = { timeoutMs: 1_000, isWanted: true, send() {}, reject() {} }
  const failing: LimitedRequest = {
    ...pending,
    send() {
      sent++
      limit.failed(failing)
    },
  }
  for (let i = 0; i < LIMIT_MIN; i++) limit.start(pending, timeline.now())
  for (let i = 0; i < 50_000; i++) limit.start(failing, timeline.now())
  expect(sent).toBe(0)
  limit.answered(0)
  expect(sent).toBe(50_000)
})

it.each([
  ['in time', ANSWERS],
  ['late', LIMIT_MIN],
])(`after ${ANSWERS} answers that came %s, the limit of the next period is %i`, (when, expected) => {
  const storeBatches = true
  const limit = new RequestLimiter(new Timeline(new VirtualClock()), storeBatches)
  let sent = 0
  const request: LimitedRequest = { timeoutMs: 2_000, isWanted: true, send: () => void sent++, reject() {} }
  for (let i = 0; i < ANSWERS; i++) {
    limit.start(request, 0)
    if (when === 'in time') limit.answered(0)
    else {
      limit.overdue(request)
      limit.answeredLate()
    }
  }
  sent = 0
  for (let i = 0; i < 1_000; i++) limit.start(request, 100)
  expect(sent).toBe(expected)
})
