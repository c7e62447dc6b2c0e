// The options and capabilities that the lease stores of Postgres and MySQL have in common.
import type { Clock } from '../../../core/clock.js'
import { KEY_BYTES_MAX } from '../../../core/keys.js'
import type { Random } from '../../../core/random.js'
import type { StoreCapabilities } from '../../../protocol/contract.js'

export interface SqlStoreOptions {
  /**
   * How long the row of a free key is kept, in ms. The key's tokens keep increasing after the row is deleted. Default:
   * 24 hours.
   */
  readonly retentionMs?: number
  /**
   * How long a withdrawn claim is remembered, in ms, so that an acquire that arrives late is refused. The minimum is
   * twice the key's TTL. Default: 60,000.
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
  batches: true,
  tokenFloor: true,
  keyBytesMax: KEY_BYTES_MAX,
})
