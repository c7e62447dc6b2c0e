// Callers share a request for the epoch only while its response can be trusted. Each reader checks the age of the
// response again, so the simulation cannot see this guard.
import { expect, it } from 'vitest'
import { EpochTracker } from '../../../src/cache/read/epoch-tracker.js'
import { CacheTime, STATUS_TRUST_MS } from '../../../src/cache/time.js'
import { VirtualClock } from '../../../src/testing/index.js'

it.each([
  [STATUS_TRUST_MS - 1, 1],
  [STATUS_TRUST_MS, 2],
])('two callers that ask for the epoch %i ms apart send %i requests', async (apartMs, expected) => {
  const clock = new VirtualClock()
  let requests = 0
  const connection = { link: { breaks: 0 }, status: () => new Promise(() => requests++) }
  const epoch = new EpochTracker({ time: new CacheTime(clock), connection, subscriber: {} } as never, 'rows')
  void epoch.fetchStatus()
  await clock.advance(apartMs)
  void epoch.fetchStatus()
  expect(requests).toBe(expected)
})
