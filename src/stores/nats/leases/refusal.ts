// Finds out from a bucket's status why it would refuse a lock, although it can be read.
import { whyUnsafe } from '../driver/bucket.js'
import type { NatsKv } from '../driver/client.js'
import { ADVICE_BY_EXCEEDED_LIMIT, toStoreError } from '../driver/failure.js'

const GRANT_EXTRA_BYTES = 200

interface StreamUsage {
  readonly config: { readonly sealed?: boolean; readonly max_bytes?: number; readonly max_msgs?: number }
  readonly state?: { readonly bytes: number; readonly messages: number }
}

export async function findRefusal(kv: NatsKv): Promise<string | undefined> {
  const status = await kv.status().catch((error: unknown) => Promise.reject(toStoreError(error, 'a health check')))
  const { config, state = { bytes: 0, messages: 0 } }: StreamUsage = status.streamInfo
  const { sealed, max_bytes: bytesMax = -1, max_msgs: messagesMax = -1 } = config

  const unsafeReason = whyUnsafe(status)
  if (unsafeReason !== undefined) return unsafeReason
  if (sealed) return `bucket "${status.bucket}" is sealed, which makes it read-only forever: use a new bucket`
  if (messagesMax > 0 && state.messages >= messagesMax) return ADVICE_BY_EXCEEDED_LIMIT.messages

  // Most entries are of free keys, to which a grant adds its holder and claim.
  const grantBytes = state.bytes / Math.max(1, state.messages) + GRANT_EXTRA_BYTES
  return bytesMax > 0 && state.bytes + grantBytes > bytesMax ? ADVICE_BY_EXCEEDED_LIMIT.bytes : undefined
}
