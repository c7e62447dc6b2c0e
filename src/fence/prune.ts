// The rule by which every fence prunes: it deletes the resources whose stored token was issued more than `olderThanMs`
// ago. Most tokens are timestamps, so a fenced write needs to store no time. Each earlier holder had lost its lease when
// the stored token was issued, so only a holder that is at least `olderThanMs` late can write after the deletion.
// If a pruned token is still in use, its holder's next write stores it again.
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
 * Tells the two kinds of token apart. A timestamp token counts µs since 1970, and such timestamps passed this value in
 * 1973. So a smaller token must come from a counter, and says nothing about when it was issued. The tokens of
 * Kubernetes are about twice the current timestamp, so they never look old.
 */
export const TIMESTAMP_TOKEN_MIN = 1e14

/** The most entries that one statement deletes. A fenced transaction can have to wait for that statement. */
export const PRUNE_BATCH_SIZE = 500

/** The checked options of `prune`. */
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
  /** The last name that the batch has examined. Undefined if no names follow. */
  readonly last: string | undefined
}

/** Runs batches in the order of the names, each `after` the previous one. Returns the sum of their deletions. */
export async function pruneInBatches(batch: (after: string) => Promise<PrunedBatch>): Promise<number> {
  let total = 0
  let after: string | undefined = ''
  while (after !== undefined) {
    const { deleted, last }: PrunedBatch = await batch(after)
    total += deleted
    after = last
  }
  return total
}
