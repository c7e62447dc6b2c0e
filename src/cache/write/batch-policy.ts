// Decides the size of write-behind's next batch. A failed batch is narrowed down until the failing entry is found, and
// successful batches grow back to `maxEntries`.

export interface BatchPolicy {
  /** The size of the next batch, once `singles` is 0. */
  readonly limit: number
  /** The number of entries that still have to be saved one at a time. */
  readonly singleSavesLeft: number
  /**
   * Whether the next batch may retry failed entries. A batch takes the oldest entries first, and failed entries are the
   * oldest. If every batch retried them, newer entries would never be saved. So between two retries, a full batch
   * (`maxEntries`) must succeed. A smaller batch is enough if no more entries are waiting after it.
   */
  readonly mayRetry: boolean
}

interface SavedBatch {
  readonly entries: number
  readonly hasMore: boolean
}

interface FailedBatch {
  readonly entries: number
  readonly tookMs: number
}

export const initialBatchPolicy = (maxEntries: number): BatchPolicy => ({
  limit: maxEntries,
  singleSavesLeft: 0,
  mayRetry: true,
})

export const nextBatchSize = ({ limit, singleSavesLeft: singles }: BatchPolicy): number => (singles > 0 ? 1 : limit)

/** A retry takes one entry. If that entry fails again, no other key is rolled back with it. */
export function policyBeforeBatch(policy: BatchPolicy, { isRetry }: { readonly isRetry: boolean }): BatchPolicy {
  return {
    ...policy,
    singleSavesLeft: isRetry ? Math.max(policy.singleSavesLeft, 1) : policy.singleSavesLeft,
    mayRetry: false,
  }
}

export function policyAfterSuccess(
  policy: BatchPolicy,
  { entries, hasMore }: SavedBatch,
  maxEntries: number,
): BatchPolicy {
  const size = nextBatchSize(policy)
  const singles = Math.max(0, policy.singleSavesLeft - entries)
  return {
    limit: singles === 0 ? Math.min(2 * size, maxEntries) : policy.limit,
    singleSavesLeft: singles,
    mayRetry: !hasMore || size === maxEntries,
  }
}

/**
 * A failed batch is normally halved. If the failure was slow, each halving could take another timeout, so the entries
 * are saved one at a time. A hung `save` therefore delays other keys for up to twice `saveTimeoutMs`.
 */
export function policyAfterFailure(
  policy: BatchPolicy,
  { entries, tookMs }: FailedBatch,
  saveTimeoutMs: number,
): BatchPolicy {
  const wasSlow = tookMs >= saveTimeoutMs / 2
  return { ...policy, limit: Math.ceil(entries / 2), singleSavesLeft: entries > 1 && wasSlow ? entries : 0 }
}

export const policyAfterEmptyJournal = (policy: BatchPolicy): BatchPolicy => ({ ...policy, singleSavesLeft: 0 })
