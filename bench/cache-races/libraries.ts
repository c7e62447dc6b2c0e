// The libraries in the races, by the place where they keep their entries.
import { cachePeers, layeredLoaderWithNotifications } from '../peers/caches.js'
import { holdfast } from './holdfast.js'
import type { CacheLibrary, Setup } from './library.js'

export const librariesByLevel: Record<Setup['level'], readonly CacheLibrary[]> = {
  redis: [holdfast, ...cachePeers],
  memory: [holdfast, layeredLoaderWithNotifications],
}
