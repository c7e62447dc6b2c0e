// `RequestLimiter` limits the number of requests in flight, and queues the rest. For a store that batches, the limit
// rises to the number of responses in the last sampling period.
import { expect, it } from 'vitest'
import { type LimitedRequest, RequestLimiter } from '../../src/core/request-limiter.js'
import { Timeline } from '../../src/core/timeline.js'
import { VirtualClock } from '../../src/testing/index.js'

/** The minimum limit, and the only one for a store that does not batch. */
const LIMIT_MIN = 64
const RESPONSE_COUNT = 300

it('50,000 queued requests that each fail synchronously are all sent, without a stack overflow', () => {
  const timeline = new Timeline(new VirtualClock())
  const limiter = new RequestLimiter(timeline)
  let sentCount = 0
  const hangingRequest: LimitedRequest = { timeoutMs: 1_000, isWanted: true, send() {}, reject() {} }
  const failingRequest: LimitedRequest = {
    ...hangingRequest,
    send() {
      sentCount++
      limiter.failed(failingRequest)
    },
  }

  // The hanging requests take all slots, so the failing ones are queued.
  for (let i = 0; i < LIMIT_MIN; i++) limiter.start(hangingRequest, timeline.now())
  for (let i = 0; i < 50_000; i++) limiter.start(failingRequest, timeline.now())
  expect(sentCount).toBe(0)

  // Frees one slot, which each failure then frees again.
  limiter.answered(0)
  expect(sentCount).toBe(50_000)
})

it.each([
  ['in time', RESPONSE_COUNT],
  ['late', LIMIT_MIN],
])(`after ${RESPONSE_COUNT} responses that arrived %s, the limit of the next period is %i`, (timing, expectedLimit) => {
  const isBatchingStore = true
  const limiter = new RequestLimiter(new Timeline(new VirtualClock()), isBatchingStore)
  let sentCount = 0
  const request: LimitedRequest = { timeoutMs: 2_000, isWanted: true, send: () => void sentCount++, reject() {} }

  for (let i = 0; i < RESPONSE_COUNT; i++) {
    limiter.start(request, 0)
    if (timing === 'in time') limiter.answered(0)
    else {
      limiter.overdue(request)
      limiter.answeredLate()
    }
  }

  // With a timeout of 2 s, the next sampling period starts at 100 ms.
  sentCount = 0
  for (let i = 0; i < 1_000; i++) limiter.start(request, 100)

  expect(sentCount).toBe(expectedLimit)
})
