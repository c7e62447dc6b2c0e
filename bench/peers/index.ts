// The Redis lock libraries that the fault tests and benchmarks compare with Holdfast, in the order of the tables.
import type { Peer } from './library.js'
import { redisSemaphore } from './redis-semaphore.js'
import { redlockUniversal } from './redlock-universal.js'
import { redlock4 } from './redlock4.js'
import { redlock5, sesame } from './redlock5.js'
import { verrou } from './verrou.js'

export const peers: readonly Peer[] = [redlock4, redlock5, sesame, redisSemaphore, redlockUniversal, verrou]
