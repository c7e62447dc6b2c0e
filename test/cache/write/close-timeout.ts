// A cache whose `close` keeps saving write-behind values until the test expires its timeout. A slow machine therefore
// cannot cut the saving short, and a test of the timeout need not wait for it.
import { type Clock, systemClock } from '../../../src/core/clock.js'
import { redisCacheStore } from '../../../src/stores/redis/index.js'
import { waitUntil } from '../../servers/waiting.js'
import { LONG_TIMEOUT_MS, openCache } from '../helpers.js'
import type { CacheFixture } from '../patterns/fixture.js'

/** Must equal the constant in src/cache/write/write-behind.ts, because the clock recognizes the timer by its delay. */
const CLOSE_TIMEOUT_MS = 5_000

export function openCacheWithCloseControl(fixture: CacheFixture) {
  let onCloseTimeout: (() => void) | undefined
  const clock: Clock = {
    ...systemClock,
    setTimer(delayMs, callback) {
      if (delayMs === CLOSE_TIMEOUT_MS) onCloseTimeout = callback
      return systemClock.setTimer(delayMs === CLOSE_TIMEOUT_MS ? LONG_TIMEOUT_MS : delayMs, callback)
    },
  }

  const cache = openCache({ clock, store: redisCacheStore(fixture.client, { prefix: fixture.prefix }) })
  return { ...cache, expireCloseTimeout: async () => (await waitUntil('the timer of close', () => onCloseTimeout))() }
}
