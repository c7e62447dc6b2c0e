// Stores each key's record as JSON in a key-value bucket, with compare-and-set on the entry's revision.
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
const FORMAT_VERSION = 1
const TOKEN_FROM_REVISION = 0

interface BucketValue extends StoredRecord {
  readonly holdfast: typeof FORMAT_VERSION
}

const encoder = new TextEncoder()
const decoder = new TextDecoder()

export function createNatsBackend(kv: NatsKv, bucketChecker: BucketChecker, clock: Clock): VersionedBackend {
  async function read(key: string): Promise<RecordSnapshot | null> {
    try {
      await bucketChecker.ensureChecked()
      const entry = await kv.get(toBucketKey(key))
      return entry === null ? null : parseEntry(entry, key)
    } catch (error) {
      if (isKeyMissing(error)) return null
      throw toStoreError(error, 'a read')
    }
  }

  return {
    read,

    async write(key, record, expected, kind) {
      const value: BucketValue = {
        ...record,
        token: kind === 'grant' ? TOKEN_FROM_REVISION : record.token,
        holdfast: FORMAT_VERSION,
      }
      let revision: number
      try {
        await bucketChecker.ensureChecked()
        bucketChecker.checkTtl(record.ttlMs)
        const data = encoder.encode(JSON.stringify(value))
        revision = await kv.put(toBucketKey(key), data, {
          previousSeq: expected === null ? 0 : Number(expected.version),
        })
      } catch (error) {
        if (isConflict(error)) return undefined
        throw toStoreError(error, `a write (${kind})`)
      }
      return toSnapshot(value, revision)
    },

    async serverTimeMs() {
      const { ts } = (await kv.status()).streamInfo
      return ts === undefined ? undefined : Date.parse(ts)
    },

    async *list(prefix) {
      let bucketKeys: Set<string>
      try {
        await bucketChecker.ensureChecked()
        bucketKeys = await listBucketKeys(kv, clock)
      } catch (error) {
        throw toStoreError(error, 'a list of keys')
      }

      for (const bucketKey of bucketKeys) {
        const key = fromBucketKey(bucketKey)
        if (key?.startsWith(prefix) !== true) continue
        const snapshot = await read(key)
        if (snapshot !== null) yield { key, read: snapshot }
      }
    },

    async *watch(key, signal) {
      let entries: Awaited<ReturnType<NatsKv['watch']>>
      try {
        await bucketChecker.ensureChecked()
        entries = await kv.watch({ key: toBucketKey(key) })
      } catch (error) {
        throw toStoreError(error, 'a watch')
      }

      const stop = () => entries.stop()
      signal.addEventListener('abort', stop)
      try {
        if (signal.aborted) return
        yield undefined // Tells the caller that the watch has started, and that it must read the current record.
        for await (const entry of entries) yield parseEntry(entry, key)
      } finally {
        signal.removeEventListener('abort', stop)
        entries.stop()
        deleteConsumer(entries)
      }
    },

    async close() {}, // The connection is the application's.
  }
}

function parseEntry(entry: NatsEntry, key: string): RecordSnapshot {
  // A deleted key leaves a marker, whose revision the next compare-and-set needs.
  if (entry.operation !== 'PUT') return { record: EMPTY_RECORD, version: String(entry.revision), beat: '' }

  let value: Partial<BucketValue> | null
  try {
    value = JSON.parse(decoder.decode(entry.value))
  } catch {
    value = null
  }
  if (value?.holdfast !== FORMAT_VERSION) throw foreignValueError(key, 'the bucket', 'use a separate bucket for leases')
  return { ...toSnapshot(value as BucketValue, entry.revision), writtenAtMs: entry.created?.getTime() }
}

function toSnapshot({ holdfast: _, ...record }: BucketValue, revision: number): RecordSnapshot {
  const isGrantingWrite = record.token === TOKEN_FROM_REVISION && record.claim !== ''
  const token = isGrantingWrite ? revision : record.token
  if (!Number.isSafeInteger(token))
    throw new StoreError(`the token ${token} exceeds 2^53 - 1: use a new bucket and new keys`, { outcome: 'none' })

  // `beat` changes with each grant and renewal, which makes waiters restart their countdown of the TTL.
  return { record: { ...record, token }, version: String(revision), beat: `${record.claim} ${record.beats}` }
}
