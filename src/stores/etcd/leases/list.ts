// Lists leases, and deletes the leftovers of old ones. Every key that has been granted has a record, `<prefix>r/<key>`,
// which describes its latest grant and never expires. Both operations scan these records in pages, sorted by name.
import type { LeaseRecord, ListOptions } from '../../../protocol/contract.js'
import { mapConcurrently } from '../../shared/versioned/parallel.js'
import type { RangeResponse } from '../driver/wire.js'
import { del, fromBase64, get, isAbsent, isModifiedAt, type KeyValue, OLDEST_FIRST } from '../driver/wire.js'
import type { StoreContext } from './context.js'
import { buildNames, prefixRange } from './names.js'
import {
  type KeySnapshot,
  parseGrant,
  parseHolder,
  parseQueueEntries,
  runReadTxn,
  runTxn,
  toLeaseRecord,
} from './snapshot.js'

const READS_PER_KEY = 3
/** A page's reads share one transaction, in which etcd allows 128 operations by default. */
const KEYS_PER_PAGE = 40
const TTL_READ_CONCURRENCY = 16

interface ListedKey {
  readonly key: string
  readonly snapshot: KeySnapshot
  readonly record: KeyValue
}

async function* readPages(context: StoreContext, prefix: string): AsyncGenerator<ListedKey[]> {
  const { gateway } = context
  const recordPrefix = `${context.prefix}r/`
  const range = prefixRange(recordPrefix + prefix)

  for (let cursor: string | undefined = range.key; cursor !== undefined;) {
    // Keys are sorted by default. With an explicit `sort_order`, etcd would read all remaining records for each page.
    const request = { ...range, key: cursor, limit: String(KEYS_PER_PAGE) }
    const page: RangeResponse = await gateway.read('a list', '/kv/range', request, gateway.createDeadline(undefined))
    const records = page.kvs ?? []

    const keys = records.map((kv) => fromBase64(kv.key).slice(recordPrefix.length))
    const reads = keys.flatMap((key) => {
      const names = buildNames(context.prefix, key)
      return [get({ key: names.held }), get({ key: names.lastReleased }), get(names.queue, OLDEST_FIRST)]
    })
    if (records.length > 0) {
      const reply = await runReadTxn(gateway, 'a list', reads, gateway.createDeadline(undefined))
      const responses = reply.responses ?? []
      yield records.map((record, i) => {
        const [held, lastReleased, queue] = responses.slice(READS_PER_KEY * i, READS_PER_KEY * (i + 1))
        return {
          key: keys[i] ?? '',
          record,
          snapshot: {
            held: parseHolder(held?.response_range?.kvs?.[0]),
            grant: parseGrant(record),
            lastReleasedClaim: fromBase64(lastReleased?.response_range?.kvs?.[0]?.value),
            endedReason: '',
            queue: parseQueueEntries(queue),
            ownQueueEntry: undefined,
          },
        }
      })
    }

    // Appending NUL gives the smallest key after the last one. Keys are in base64.
    const lastKey = records[records.length - 1]?.key
    cursor = page.more === true && lastKey !== undefined ? btoa(`${atob(lastKey)}\0`) : undefined
  }
}

export async function* listLeases(
  context: StoreContext,
  { prefix = '', free = false }: ListOptions,
): AsyncGenerator<LeaseRecord> {
  for await (const page of readPages(context, prefix)) {
    const keysToList = page.filter(({ snapshot }) => free || snapshot.held !== undefined || snapshot.queue.length > 0)
    const records = await mapConcurrently(keysToList, TTL_READ_CONCURRENCY, async ({ key, snapshot }) => {
      const etcdLeaseId = snapshot.held?.kv.lease
      const holderTtl =
        etcdLeaseId === undefined
          ? undefined
          : await context.leasePool.readTtl(etcdLeaseId, context.gateway.createDeadline(undefined))
      return toLeaseRecord(key, snapshot, holderTtl, context.clock.wallMs())
    })
    for (const record of records) if (record !== null) yield record
  }
}

export async function pruneLeases(context: StoreContext, olderThanMs: number): Promise<number> {
  const { gateway, clock } = context
  let deletedCount = 0
  for await (const page of readPages(context, '')) {
    for (const { key, snapshot, record } of page) {
      const latestGrant = snapshot.grant?.value
      const ageMs = clock.wallMs() - (latestGrant?.atMs ?? 0)
      const isInUse = snapshot.held !== undefined || snapshot.queue.length > 0
      const wasRecentlyReleased = snapshot.lastReleasedClaim !== ''
      if (isInUse || wasRecentlyReleased || ageMs < olderThanMs) continue

      // The conditions protect a key that has been acquired, or has gained a waiter, since the page was read.
      const names = buildNames(context.prefix, key)
      const reply = await runTxn(
        gateway,
        'a pruning',
        {
          compare: [isModifiedAt(names.record, record.mod_revision ?? '0'), isAbsent(names.holderAndQueue)],
          success: [del({ key: names.record })],
        },
        gateway.createDeadline(undefined),
      )
      if (reply.succeeded === true) deletedCount++
    }
  }
  return deletedCount
}
