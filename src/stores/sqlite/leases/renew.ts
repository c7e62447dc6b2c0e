// Renews many leases in a few short transactions.

import { HoldfastError } from '../../../core/errors.js'
import { splitIntoChunks } from '../../../core/lists.js'
import type { CallOptions, RenewOutcome, RenewRequest } from '../../../protocol/contract.js'
import * as protocol from '../../../protocol/protocol.js'
import type { FileConnection } from '../driver/connection.js'
import type { WriteQueue } from '../driver/write-queue.js'

/** A transaction with this many renewals takes about 2 ms. */
const BATCH_SIZE = 200

/**
 * Renews the leases in batches. If all leases fit in one batch and that batch fails, the call rejects. If there are
 * several batches, the call resolves, and the leases of a failed batch get the outcome `unknown`.
 */
export async function renewAll(
  writes: WriteQueue,
  leases: readonly RenewRequest[],
  call?: CallOptions,
): Promise<RenewOutcome[]> {
  const write = (batch: readonly RenewRequest[]) =>
    writes.write({ run: (connection) => renewBatch(connection, batch) }, call)
  if (leases.length > 0 && leases.length <= BATCH_SIZE) return await write(leases)
  const batches = splitIntoChunks(leases, BATCH_SIZE).map((batch) =>
    write(batch).catch((cause) => batch.map((): RenewOutcome => ({ is: 'unknown', cause }))),
  )
  return (await Promise.all(batches)).flat()
}

/**
 * First tries to renew each lease with a single UPDATE (the fast path). The remaining leases are grouped by key, so
 * that the row of a key with many holders is rewritten only once.
 */
function renewBatch(connection: FileConnection, leases: readonly RenewRequest[]): RenewOutcome[] {
  const outcomes: RenewOutcome[] = []
  const byKey = new Map<string, Map<number, RenewRequest>>()
  for (const [i, lease] of leases.entries()) {
    const { key, claim, ttlMs, last } = lease
    const renewed =
      last || byKey.has(key) ? undefined : connection.fastPath.renew(key, claim, ttlMs, connection.fastPathTime())
    if (renewed !== undefined) outcomes[i] = renewed
    else byKey.set(key, (byKey.get(key) ?? new Map()).set(i, lease))
  }
  for (const [key, group] of byKey) {
    try {
      connection.runStep(key, (before, nowMs) => {
        let state = before
        for (const [i, { claim, ttlMs, last = false }] of group) {
          const step = protocol.renew(state, { claim, ttlMs, last }, nowMs)
          outcomes[i] = step.answer
          state = step.state
        }
        return { state, answer: undefined }
      })
    } catch (cause) {
      // An unreadable row fails only the renewals of its own key.
      if (!(cause instanceof HoldfastError)) throw cause
      for (const i of group.keys()) outcomes[i] = { is: 'unknown', cause }
    }
  }
  return outcomes
}
