// Removes keys from a bucket. A bucket's `delete` leaves a permanent marker, so a full bucket would stay full. This
// file therefore first tries to purge the key from the bucket's stream. The purge stops at the revision that the caller
// has read. If another client has written the key since then, that write survives.
import type { NatsKv } from '../driver/client.js'
import { isConflict, toStoreError } from '../driver/failure.js'

export async function removeKeyIfUnchanged(kv: NatsKv, key: string, revision: number): Promise<boolean> {
  if (await tryPurge(kv, key, revision)) return true
  try {
    await kv.delete(key, { previousSeq: revision })
    return true
  } catch (error) {
    if (isConflict(error)) return false
    throw toStoreError(error, 'a pruning')
  }
}

/**
 * Returns false if nothing was purged. For example, the NATS user may lack the permission to purge, or a subject
 * mapping may have stored the key under another subject.
 */
async function tryPurge(kv: NatsKv, key: string, revision: number): Promise<boolean> {
  const { jsm, stream } = kv
  if (jsm === undefined || stream === undefined || kv.subjectForKey === undefined) return false
  const { purged } = await jsm.streams
    .purge(stream, { filter: kv.subjectForKey(key), seq: revision + 1 })
    .catch(() => ({ purged: 0 }))
  return purged > 0
}
