// The options and capabilities that the lease stores of Postgres and MySQL have in common.
import type { Clock } from '../../../core/clock.js'
import { KEY_BYTES_MAX } from '../../../core/keys.js'
import type { Random } from '../../../core/random.js'
import type { StoreCapabilities } from '../../../protocol/contract.js'

export interface SqlStoreOptions {
  /** After how many ms the row of a free key is deleted. Its tokens go on rising. Default: 24 hours. */
  readonly retentionMs?: number
  /**
   * How long a withdrawn claim is remembered, in ms, to refuse an acquire that arrives late. Default 60,000; two ttls
   * at least.
   */
  readonly endedRetentionMs?: number
  /** For timeouts and background work. Default: the system clock. */
  readonly clock?: Clock
  /** For jitter. Default: the platform's generator. */
  readonly random?: Random
}

export const sqlCapabilities = (wakeUp: StoreCapabilities['wakeUp']): StoreCapabilities => ({
  clock: 'server',
  tokens: 'microseconds',
  holdSurvives: ['client restart', 'store restart', 'power loss'],
  tokensSurvive: ['pruning', 'store restart', 'fail-over', 'data loss'],
  ttlMsMin: 1,
  ttlMsGrain: 1,
  wakeUp,
  fair: true,
  limit: true,
  lastRenewal: true,
  tokenFloor: true,
  keyBytesMax: KEY_BYTES_MAX,
})
