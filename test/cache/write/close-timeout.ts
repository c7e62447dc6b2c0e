// A cache whose `close` saves until the test says that its time is up.
import { type Clock, systemClock } from '../../../src/core/clock.js'
import { redisCacheStore } from '../../../src/stores/redis/index.js'
import { waitUntil } from '../../servers/waiting.js'
import { LONG_TIMEOUT_MS, openCache } from '../helpers.js'
import type { CacheFixture } from '../patterns/fixture.js'

/** For how long `close` saves. */
const CLOSE_MS = 5_000

export function openCacheWithCloseControl(world: CacheFixture) {
  let expire: (() => void) | undefined
  const clock: Clock = {
    ...systemClock,
    setTimer(delayMs, fn) {
      if (delayMs === CLOSE_MS) expire = fn
      return systemClock.setTimer(delayMs === CLOSE_MS ? LONG_TIMEOUT_MS : delayMs, fn)
    },
  }
  const cache = openCache({ clock, store: redisCacheStore(world.client, { prefix: world.prefix }) })
  return { ...cache, expireCloseTimeout: async () => (await waitUntil('the timer of close', () => expire))() }
}
