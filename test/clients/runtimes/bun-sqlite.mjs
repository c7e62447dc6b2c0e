// Runs on Bun. Uses bun:sqlite for the conformance suite, a fence and idempotency records, and prunes their tables.
// Also recovers from a deleted write-ahead log.
import { Database } from 'bun:sqlite'
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { copyFileSync, existsSync } from 'node:fs'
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

const READ_KEYS_SCRIPT = `
  const db = new (require('bun:sqlite').Database)('copied.db')
  const keys = db.prepare('SELECT key FROM holdfast_lease ORDER BY key')
  console.log(keys.values().join())
  keys.finalize()
  db.close()`
const readKeysInOtherProcess = () => String(execFileSync(process.execPath, ['-e', READ_KEYS_SCRIPT])).trim()

const copiedStore = sqliteStore({ path: 'copied.db', Database })
const acquire = (key) => copiedStore.acquire({ key, claim: key, holder: 'bun', ttlMs: 30_000 })
await acquire('before')
for (const suffix of ['', '-wal', '-shm']) copyFileSync(`copied.db${suffix}`, `backup.db${suffix}`)
readKeysInOtherProcess()
assert.ok(!existsSync('copied.db-wal'), 'the other process should have deleted the log')

// Bun closes the old connection only when its statements are collected. Until then, calls fail.
for (let attempt = 1; ; attempt++) {
  try {
    await acquire('after')
    break
  } catch (error) {
    if (attempt === 100 || !/-wal was deleted while in use/.test(error.message)) throw error
    await new Promise(setImmediate)
    Bun.gc(true)
  }
}
assert.equal(readKeysInOtherProcess(), 'after,before')
await copiedStore.close()

console.log(counts)
