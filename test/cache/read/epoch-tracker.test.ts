// A namespace's epoch is the generation of its entries, which `clear` replaces. Callers share a pending request for it
// only while the response can still be trusted. Each reader checks the age of the response again, so the simulation
// would not notice if this guard were missing.
import { expect, it } from 'vitest'
import { EpochTracker } from '../../../src/cache/read/epoch-tracker.js'
import { CacheTime, STATUS_TRUST_MS } from '../../../src/cache/time.js'
import { VirtualClock } from '../../../src/testing/index.js'

it.each([
  [STATUS_TRUST_MS - 1, 1],
  [STATUS_TRUST_MS, 2],
])(
  'two callers that fetch the epoch %i ms apart send %i request(s) to the store',
  async (apartMs, expectedRequests) => {
    const clock = new VirtualClock()
    let requests = 0
    // The store never responds, so the first request is still pending at the second call.
    const connection = { link: { breaks: 0 }, status: () => new Promise(() => requests++) }
    const tracker = new EpochTracker({ time: new CacheTime(clock), connection, subscriber: {} } as never, 'rows')

    void tracker.fetchStatus()
    await clock.advance(apartMs)
    void tracker.fetchStatus()

    expect(requests).toBe(expectedRequests)
  },
)
