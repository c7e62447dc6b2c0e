// Lists and prunes keys. Each key that has been granted has a record in etcd that describes its latest grant. The
// records are read in pages, sorted by name. For each page, one transaction then reads the holders and the waiters.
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

/** The keys per page. Each key needs three reads, and by default etcd allows 128 operations in a transaction. */
const PAGE = 40
const ASKED_AT_ONCE = 16

interface Listed {
  readonly key: string
  readonly snapshot: KeySnapshot
  readonly record: KeyValue
}

async function* pages(context: StoreContext, prefix: string): AsyncGenerator<Listed[]> {
  const { gateway } = context
  const name = `${context.prefix}r/`
  const range = prefixRange(name + prefix)
  for (let key: string | undefined = range.key; key !== undefined; ) {
    // Keys are sorted by default. With an explicit `sort_order`, etcd would read all remaining records for each page.
    const ask = { ...range, key, limit: String(PAGE) }
    const page: RangeResponse = await gateway.read('a list', '/kv/range', ask, gateway.createDeadline(undefined))
    const kvs = page.kvs ?? []
    const keys = kvs.map((kv) => fromBase64(kv.key).slice(name.length))
    const success = keys.flatMap((one) => {
      const names = buildNames(context.prefix, one)
      return [get({ key: names.held }), get({ key: names.lastReleased }), get(names.queue, OLDEST_FIRST)]
    })
    if (kvs.length > 0) {
      const answer = await runReadTxn(gateway, 'a list', success, gateway.createDeadline(undefined))
      const responses = answer.responses ?? []
      yield kvs.map((record, i) => ({
        key: keys[i] ?? '',
        record,
        snapshot: {
          held: parseHolder(responses[3 * i]?.response_range?.kvs?.[0]),
          grant: parseGrant(record),
          lastReleasedClaim: fromBase64(responses[3 * i + 1]?.response_range?.kvs?.[0]?.value),
          endedReason: '',
          queue: parseQueueEntries(responses[3 * i + 2]),
          ownQueueEntry: undefined,
        },
      }))
    }
    const lastKey = kvs[kvs.length - 1]?.key
    key = page.more === true && lastKey !== undefined ? btoa(`${atob(lastKey)}\0`) : undefined
  }
}

export async function* listLeases(
  context: StoreContext,
  { prefix = '', free = false }: ListOptions,
): AsyncGenerator<LeaseRecord> {
  for await (const page of pages(context, prefix)) {
    const wanted = page.filter(({ snapshot }) => free || snapshot.held !== undefined || snapshot.queue.length > 0)
    const records = await mapConcurrently(wanted, ASKED_AT_ONCE, async ({ key, snapshot }) => {
      const lease = snapshot.held?.kv.lease
      const left =
        lease === undefined
          ? undefined
          : await context.leasePool.readTtl(lease, context.gateway.createDeadline(undefined))
      return toLeaseRecord(key, snapshot, left, context.clock.wallMs())
    })
    for (const record of records) if (record !== null) yield record
  }
}

/** Deletes the records of free keys whose last grant is older than `olderThanMs`. */
export async function pruneLeases(context: StoreContext, olderThanMs: number): Promise<number> {
  const { gateway, clock } = context
  let count = 0
  for await (const page of pages(context, '')) {
    for (const { key, snapshot, record } of page) {
      const value = snapshot.grant?.value
      const ageMs = clock.wallMs() - (value?.atMs ?? 0)
      if (
        snapshot.held !== undefined ||
        snapshot.queue.length > 0 ||
        snapshot.lastReleasedClaim !== '' ||
        ageMs < olderThanMs
      )
        continue
      const names = buildNames(context.prefix, key)
      const answer = await runTxn(
        gateway,
        'a pruning',
        {
          compare: [isModifiedAt(names.record, record.mod_revision ?? '0'), isAbsent(names.holderAndQueue)],
          success: [del({ key: names.record })],
        },
        gateway.createDeadline(undefined),
      )
      if (answer.succeeded === true) count++
    }
  }
  return count
}
