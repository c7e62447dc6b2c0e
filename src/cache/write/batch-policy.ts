// Write-behind saves pending writes (journal entries) in batches, one transaction each, so a single bad entry fails its
// whole batch. These pure functions choose the batch size for saver.ts. A failure halves it until the bad entry is
// alone (100, 50, 25, … 1), and each success doubles it again, up to `maxEntries`.

export interface BatchPolicy {
  /** The size of the next batch, once `singleSavesLeft` is 0. */
  readonly limit: number
  readonly singleSavesLeft: number
  /**
   * Whether the next batch may retry failed entries. A batch takes the oldest entries first, and failed entries are the
   * oldest. If every batch retried them, newer entries would never be saved. So between two retries, a full batch
   * (`maxEntries`) must succeed. A smaller batch is enough if no more entries are waiting after it.
   */
  readonly mayRetry: boolean
}

interface SavedBatch {
  readonly entryCount: number
  readonly hasMore: boolean
}

interface FailedBatch {
  readonly entryCount: number
  readonly tookMs: number
}

export const initialBatchPolicy = (maxEntries: number): BatchPolicy => ({
  limit: maxEntries,
  singleSavesLeft: 0,
  mayRetry: true,
})

export const nextBatchSize = ({ limit, singleSavesLeft }: BatchPolicy): number => (singleSavesLeft > 0 ? 1 : limit)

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
  { entryCount, hasMore }: SavedBatch,
  maxEntries: number,
): BatchPolicy {
  const batchSize = nextBatchSize(policy)
  const singleSavesLeft = Math.max(0, policy.singleSavesLeft - entryCount)
  return {
    limit: singleSavesLeft === 0 ? Math.min(2 * batchSize, maxEntries) : policy.limit,
    singleSavesLeft,
    mayRetry: !hasMore || batchSize === maxEntries,
  }
}

/**
 * A failed batch is normally halved. If the failure was slow, each halving could take another timeout, so the entries
 * are saved one at a time. A hung `save` therefore delays other keys for up to twice `saveTimeoutMs`.
 */
export function policyAfterFailure(
  policy: BatchPolicy,
  { entryCount, tookMs }: FailedBatch,
  saveTimeoutMs: number,
): BatchPolicy {
  const wasSlow = tookMs >= saveTimeoutMs / 2
  const savesOneAtATime = entryCount > 1 && wasSlow
  return { ...policy, limit: Math.ceil(entryCount / 2), singleSavesLeft: savesOneAtATime ? entryCount : 0 }
}

export const policyAfterEmptyJournal = (policy: BatchPolicy): BatchPolicy => ({ ...policy, singleSavesLeft: 0 })
