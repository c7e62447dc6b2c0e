// Runs on Bun. Uses bun:sqlite for the conformance suite, a fence and idempotency records, and prunes their tables.
import { Database } from 'bun:sqlite'
import assert from 'node:assert/strict'
import { createLeases, StaleTokenError } from 'holdfast'
import { once, onceInTransaction } from 'holdfast/idempotency'
import { sqliteFence, sqliteRecords, sqliteStore, sqliteTransactionRecords } from 'holdfast/sqlite'
import { VirtualClock } from 'holdfast/testing'
import { assertConformance } from './conformance.mjs'

let fileCount = 0
const counts = await assertConformance(() => {
  const clock = new VirtualClock()
  const path = `conformance-${fileCount++}.db`
  const open = () => sqliteStore({ path, Database, clock })
  const store = open()
  return { store, open, passMs: (ms) => clock.advance(ms), prune: () => store.prune({ olderThanMs: 0 }) }
})

const db = new Database('shop.db')
const fence = sqliteFence()
const leases = createLeases({ store: sqliteStore({ path: 'leases.db', Database }) })
const staleGrant = await leases.hold('prices', ({ grant }) => grant)
await leases.hold('prices', ({ grant }) => fence.transaction(db, grant))
assert.throws(() => fence.transaction(db, staleGrant), StaleTokenError)
assert.equal(fence.prune(db, { olderThanMs: 30 * 86_400_000 }), 0)
await leases.close()

const options = { key: 'order-1', fingerprint: 'tea' }
const transactionRecords = sqliteTransactionRecords()
const pay = db.transaction((result) => onceInTransaction(db, transactionRecords, options, () => result))
assert.equal(pay.immediate('paid'), 'paid')
assert.equal(pay.immediate('paid again'), 'paid')
assert.equal(transactionRecords.prune(db), 0)

const records = sqliteRecords({ path: 'records.db', Database })
assert.equal(await once(records, options, () => 'paid'), 'paid')
assert.equal(await once(records, options, () => 'paid again'), 'paid')
await records.close()

console.log(counts)
