// A fence stores the highest fencing token of every resource that was ever written, so its table keeps growing.
// `prune` deletes the resources whose token was issued more than `olderThanMs` ago. Most tokens are timestamps, so
// their age needs no extra column.
//
// A pruned resource accepts any token again. But all earlier holders had lost their leases when the deleted token was
// issued, so a stale write would have to be at least `olderThanMs` late. If the deleted token is still in use, its
// holder's next write stores it again.
import { checkDuration } from '../core/checks.js'
import { checkKey } from '../core/keys.js'
import { checkOptions } from '../core/options.js'

/** The options of a fence's `prune`. */
export interface FencePruneOptions {
  /**
   * Deletes the resources whose stored token was issued more than this long ago, by the clock of the fence's database.
   * A holder that lost its lease at least this long ago can then write again. Choose days, since clocks differ.
   */
  readonly olderThanMs: number
  /**
   * The literal start of the resources' names, including the `prefix` of `createLeases`. Default: all resources.
   */
  readonly prefix?: string
}

/**
 * Tokens are either counters or timestamps in µs since 1970. Timestamps passed this value in 1973, so a smaller token
 * is a counter, and says nothing about its age. The tokens of Kubernetes are about twice the current timestamp, so they
 * never look old.
 */
export const TIMESTAMP_TOKEN_MIN = 1e14

/** The most entries that one statement deletes. A fenced transaction can have to wait for that statement. */
export const PRUNE_BATCH_SIZE = 500

export interface PruneRequest {
  /** A safe integer, in the unit of the tokens. */
  readonly olderThanUs: number
  readonly prefix: string
}

export function parsePruneOptions(options: FencePruneOptions): PruneRequest {
  checkOptions(options, ['olderThanMs', 'prefix'])
  const { olderThanMs, prefix = '' } = options
  checkDuration('olderThanMs', olderThanMs)
  if (prefix !== '') checkKey('prefix', prefix)
  return { olderThanUs: Math.min(Math.ceil(olderThanMs * 1_000), Number.MAX_SAFE_INTEGER), prefix }
}

export interface PrunedBatch {
  readonly deleted: number
  /** The last resource name that the batch has examined, or undefined if no names follow. */
  readonly last: string | undefined
}

export async function pruneInBatches(pruneBatch: (afterName: string) => Promise<PrunedBatch>): Promise<number> {
  let totalDeleted = 0
  let cursor: string | undefined = ''
  while (cursor !== undefined) {
    const { deleted, last }: PrunedBatch = await pruneBatch(cursor)
    totalDeleted += deleted
    cursor = last
  }
  return totalDeleted
}
