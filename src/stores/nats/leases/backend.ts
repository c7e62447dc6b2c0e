// Stores each key's record as JSON in a bucket, with compare-and-set on the entry's revision.
//
// The fencing token is the revision of the write that granted the lease. The client learns that revision only from the
// server's answer, so the granting write stores 0 as the token. A read replaces the 0 with the entry's revision. Later
// writes of the lease, such as renewals, store the real token.

import type { Clock } from '../../../core/clock.js'
import { StoreError } from '../../../core/errors.js'
import { foreignValueError } from '../../shared/common.js'
import type { RecordSnapshot, StoredRecord, VersionedBackend } from '../../shared/versioned/backend.js'
import { EMPTY_RECORD } from '../../shared/versioned/backend.js'
import type { BucketChecker } from '../driver/bucket.js'
import type { NatsEntry, NatsKv } from '../driver/client.js'
import { deleteConsumer } from '../driver/consumer.js'
import { isConflict, isKeyMissing, toStoreError } from '../driver/failure.js'
import { listBucketKeys } from '../driver/keys.js'
import { fromBucketKey, toBucketKey } from './names.js'

/** Marks a value as Holdfast's, and gives the version of its format. */
const FORMAT = 1

interface Stored extends StoredRecord {
  readonly holdfast: typeof FORMAT
}

const encoder = new TextEncoder()
const decoder = new TextDecoder()

export function createNatsBackend(kv: NatsKv, bucket: BucketChecker, clock: Clock): VersionedBackend {
  async function read(key: string): Promise<RecordSnapshot | null> {
    try {
      await bucket.ensureChecked()
      const entry = await kv.get(toBucketKey(key))
      return entry === null ? null : readEntry(entry, key)
    } catch (error) {
      if (isKeyMissing(error)) return null
      throw toStoreError(error, 'a read')
    }
  }

  return {
    read,

    async write(key, record, over, kind) {
      const stored: Stored = { ...record, token: kind === 'grant' ? 0 : record.token, holdfast: FORMAT }
      let revision: number
      try {
        await bucket.ensureChecked()
        bucket.checkTtl(record.ttlMs)
        const data = encoder.encode(JSON.stringify(stored))
        revision = await kv.put(toBucketKey(key), data, { previousSeq: over === null ? 0 : Number(over.version) })
      } catch (error) {
        if (isConflict(error)) return undefined
        throw toStoreError(error, `a write (${kind})`)
      }
      return versioned(stored, revision)
    },

    async serverTimeMs() {
      const { ts } = (await kv.status()).streamInfo
      return ts === undefined ? undefined : Date.parse(ts)
    },

    async *list(prefix) {
      let names: Set<string>
      try {
        await bucket.ensureChecked()
        names = await listBucketKeys(kv, clock)
      } catch (error) {
        throw toStoreError(error, 'a list of keys')
      }
      for (const name of names) {
        const key = fromBucketKey(name)
        if (key?.startsWith(prefix) !== true) continue
        const found = await read(key)
        if (found !== null) yield { key, read: found }
      }
    },

    async *watch(key, signal) {
      let entries: Awaited<ReturnType<NatsKv['watch']>>
      try {
        await bucket.ensureChecked()
        entries = await kv.watch({ key: toBucketKey(key) })
      } catch (error) {
        throw toStoreError(error, 'a watch')
      }
      const stop = () => entries.stop()
      signal.addEventListener('abort', stop)
      try {
        if (signal.aborted) return
        yield undefined // Tells the caller that the watch has started, and that it must read the current record.
        for await (const entry of entries) yield readEntry(entry, key)
      } finally {
        signal.removeEventListener('abort', stop)
        entries.stop()
        deleteConsumer(entries)
      }
    },

    async close() {}, // The connection is the application's.
  }
}

function readEntry(entry: NatsEntry, key: string): RecordSnapshot {
  if (entry.operation !== 'PUT') return { record: EMPTY_RECORD, version: String(entry.revision), beat: '' }
  let stored: Partial<Stored> | null
  try {
    stored = JSON.parse(decoder.decode(entry.value))
  } catch {
    stored = null
  }
  if (stored?.holdfast !== FORMAT) throw foreignValueError(key, 'the bucket', 'use a separate bucket for leases')
  return { ...versioned(stored as Stored, entry.revision), writtenAtMs: entry.created?.getTime() }
}

function versioned({ holdfast: _, ...record }: Stored, revision: number): RecordSnapshot {
  const token = record.token === 0 && record.claim !== '' ? revision : record.token
  if (!Number.isSafeInteger(token))
    throw new StoreError(`the token ${token} exceeds 2^53 - 1: use a new bucket and new keys`, { outcome: 'none' })
  return { record: { ...record, token }, version: String(revision), beat: `${record.claim} ${record.beats}` }
}
