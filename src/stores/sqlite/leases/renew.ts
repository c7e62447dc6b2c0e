// Renews many leases at once. SQLite has a single write lock, so the renewals are split into short transactions.

import { HoldfastError } from '../../../core/errors.js'
import { splitIntoChunks } from '../../../core/lists.js'
import type { CallOptions, RenewOutcome, RenewRequest } from '../../../protocol/contract.js'
import * as protocol from '../../../protocol/protocol.js'
import type { FileConnection } from '../driver/connection.js'
import type { WriteQueue } from '../driver/write-queue.js'

/** A transaction with this many renewals takes about 2 ms. */
const BATCH_SIZE = 200

/**
 * If all leases fit in one batch and that batch fails, the call rejects. If there are several batches, the call
 * resolves, and the leases of a failed batch get the outcome `unknown`.
 */
export async function renewAll(
  writeQueue: WriteQueue,
  leases: readonly RenewRequest[],
  call?: CallOptions,
): Promise<RenewOutcome[]> {
  const writeBatch = (batch: readonly RenewRequest[]) =>
    writeQueue.write({ run: (connection) => renewBatch(connection, batch) }, call)
  if (leases.length > 0 && leases.length <= BATCH_SIZE) return await writeBatch(leases)

  const batchOutcomes = splitIntoChunks(leases, BATCH_SIZE).map((batch) =>
    writeBatch(batch).catch((cause) => batch.map((): RenewOutcome => ({ is: 'unknown', cause }))),
  )
  return (await Promise.all(batchOutcomes)).flat()
}

/**
 * First tries to renew each lease with a single UPDATE (the fast path). The remaining leases are grouped by key, so
 * that the row of a key with many holders is rewritten only once.
 */
function renewBatch(connection: FileConnection, leases: readonly RenewRequest[]): RenewOutcome[] {
  const outcomes: RenewOutcome[] = []
  const slowPathLeasesByKey = new Map<string, Map<number, RenewRequest>>()

  for (const [index, lease] of leases.entries()) {
    const { key, claim, ttlMs, last } = lease
    // A `last` renewal can shorten the lease, which the fast path's UPDATE never does.
    const fitsFastPath = !last && !slowPathLeasesByKey.has(key)
    const fastOutcome = fitsFastPath
      ? connection.fastPath.renew(key, claim, ttlMs, connection.fastPathTime())
      : undefined
    if (fastOutcome !== undefined) {
      outcomes[index] = fastOutcome
    } else {
      const leaseByIndex = slowPathLeasesByKey.get(key) ?? new Map<number, RenewRequest>()
      leaseByIndex.set(index, lease)
      slowPathLeasesByKey.set(key, leaseByIndex)
    }
  }

  for (const [key, leaseByIndex] of slowPathLeasesByKey) {
    try {
      connection.runStep(key, (storedState, nowMs) => {
        let state = storedState
        for (const [index, { claim, ttlMs, last = false }] of leaseByIndex) {
          const transition = protocol.renew(state, { claim, ttlMs, last }, nowMs)
          outcomes[index] = transition.answer
          state = transition.state
        }
        return { state, answer: undefined }
      })
    } catch (cause) {
      // An unreadable row fails only the renewals of its own key.
      if (!(cause instanceof HoldfastError)) throw cause
      for (const index of leaseByIndex.keys()) outcomes[index] = { is: 'unknown', cause }
    }
  }

  return outcomes
}
