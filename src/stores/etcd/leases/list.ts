// Lists and prunes keys. Each key that has been granted has a record in etcd that describes its latest grant. The
// records are read in pages, sorted by name. For each page, one transaction then reads the holders and the waiters.
import type { LeaseRecord, ListOptions } from '../../../protocol/contract.js'
import { inParallel } from '../../shared/versioned/parallel.js'
import type { RangeAnswer } from '../driver/wire.js'
import { decode, del, get, isAbsent, isModifiedAt, type KeyValue, OLDEST_FIRST } from '../driver/wire.js'
import type { Context } from './context.js'
import { grantIn, heldBy, query, queueEntriesIn, recordOf, run, type Snapshot } from './key.js'
import { beginningWith, namesOf } from './names.js'

/** The keys per page. Each key needs three reads, and by default etcd allows 128 operations in a transaction. */
const PAGE = 40
const ASKED_AT_ONCE = 16

interface Listed {
  readonly key: string
  readonly snapshot: Snapshot
  readonly record: KeyValue
}

async function* pages(context: Context, prefix: string): AsyncGenerator<Listed[]> {
  const { gateway } = context
  const name = `${context.prefix}r/`
  const range = beginningWith(name + prefix)
  for (let key: string | undefined = range.key; key !== undefined; ) {
    // Keys are sorted by default. With an explicit `sort_order`, etcd would read all remaining records for each page.
    const ask = { ...range, key, limit: String(PAGE) }
    const page: RangeAnswer = await gateway.read('a list', '/kv/range', ask, gateway.deadline(undefined))
    const kvs = page.kvs ?? []
    const keys = kvs.map((kv) => decode(kv.key).slice(name.length))
    const success = keys.flatMap((one) => {
      const names = namesOf(context.prefix, one)
      return [get({ key: names.held }), get({ key: names.last }), get(names.queue, OLDEST_FIRST)]
    })
    if (kvs.length > 0) {
      const answer = await query(gateway, 'a list', success, gateway.deadline(undefined))
      const responses = answer.responses ?? []
      yield kvs.map((record, i) => ({
        key: keys[i] ?? '',
        record,
        snapshot: {
          held: heldBy(responses[3 * i]?.response_range?.kvs?.[0]),
          grant: grantIn(record),
          last: decode(responses[3 * i + 1]?.response_range?.kvs?.[0]?.value),
          ended: '',
          queue: queueEntriesIn(responses[3 * i + 2]),
          own: undefined,
        },
      }))
    }
    const lastKey = kvs[kvs.length - 1]?.key
    key = page.more === true && lastKey !== undefined ? btoa(`${atob(lastKey)}\0`) : undefined
  }
}

export async function* list(context: Context, { prefix = '', free = false }: ListOptions): AsyncGenerator<LeaseRecord> {
  for await (const page of pages(context, prefix)) {
    const wanted = page.filter(({ snapshot }) => free || snapshot.held !== undefined || snapshot.queue.length > 0)
    const records = await inParallel(wanted, ASKED_AT_ONCE, async ({ key, snapshot }) => {
      const lease = snapshot.held?.kv.lease
      const left =
        lease === undefined ? undefined : await context.pool.timeToLive(lease, context.gateway.deadline(undefined))
      return recordOf(key, snapshot, left, context.clock.wallMs())
    })
    for (const record of records) if (record !== null) yield record
  }
}

/** Deletes the records of free keys whose last grant is older than `olderThanMs`. */
export async function prune(context: Context, olderThanMs: number): Promise<number> {
  const { gateway, clock } = context
  let count = 0
  for await (const page of pages(context, '')) {
    for (const { key, snapshot, record } of page) {
      const value = snapshot.grant?.value
      const ageMs = clock.wallMs() - (value?.atMs ?? 0)
      if (snapshot.held !== undefined || snapshot.queue.length > 0 || snapshot.last !== '' || ageMs < olderThanMs)
        continue
      const names = namesOf(context.prefix, key)
      const answer = await run(
        gateway,
        'a pruning',
        {
          compare: [isModifiedAt(names.record, record.mod_revision ?? '0'), isAbsent(names.wanted)],
          success: [del({ key: names.record })],
        },
        gateway.deadline(undefined),
      )
      if (answer.succeeded === true) count++
    }
  }
  return count
}
