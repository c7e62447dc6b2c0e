// A cache whose `close` saves until the test says that its time is up.
import { type Clock, systemClock } from '../../../src/core/clock.js'
import { redisCacheStore } from '../../../src/stores/redis/index.js'
import { waitUntil } from '../../servers/waiting.js'
import { LONG_MS, openCache } from '../helpers.js'
import type { World } from '../patterns/world.js'

/** For how long `close` saves. */
const CLOSE_MS = 5_000

export function patientCache(world: World) {
  let expire: (() => void) | undefined
  const clock: Clock = {
    ...systemClock,
    setTimer(delayMs, fn) {
      if (delayMs === CLOSE_MS) expire = fn
      return systemClock.setTimer(delayMs === CLOSE_MS ? LONG_MS : delayMs, fn)
    },
  }
  const cache = openCache({ clock, store: redisCacheStore(world.client, { prefix: world.prefix }) })
  return { ...cache, endCloseTime: async () => (await waitUntil('the timer of close', () => expire))() }
}
