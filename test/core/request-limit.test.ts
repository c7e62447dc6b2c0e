// The queue of requests that wait for their turn.
import { expect, it } from 'vitest'
import { type LimitedRequest, RequestLimit } from '../../src/core/request-limit.js'
import { Timeline } from '../../src/core/timeline.js'
import { VirtualClock } from '../../src/testing/index.js'

it('50,000 queued requests that each fail at once are all sent, without a stack overflow', () => {
  const timeline = new Timeline(new VirtualClock())
  const limit = new RequestLimit(timeline)
  let sent = 0
  const pending: LimitedRequest = { timeoutMs: 1_000, isWanted: true, send() {}, reject() {} }
  const failing: LimitedRequest = {
    ...pending,
    send() {
      sent++
      limit.failed(failing)
    },
  }
  for (let i = 0; i < 64; i++) limit.start(pending, timeline.now())
  for (let i = 0; i < 50_000; i++) limit.start(failing, timeline.now())
  expect(sent).toBe(0)
  limit.answered()
  expect(sent).toBe(50_000)
})
