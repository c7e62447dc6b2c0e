// Uses each main feature through one database client: `node main-jobs.mjs PACKAGE URL`. The process has to exit by
// itself.
import assert from 'node:assert/strict'
import { createLeases, LeaseHeldError, StaleTokenError, setLogger } from 'holdfast'
import { createCache } from 'holdfast/cache'
import { fingerprintOf, once } from 'holdfast/idempotency'
import { CONNECTORS } from './connectors.mjs'

setLogger({ warn() {}, error() {} }) // Warnings about skipped runs depend on timing.

const [packageName, url] = process.argv.slice(2)
const { newStore, fencedWrites = [], records, cacheStore, close } = await CONNECTORS[packageName](packageName, url)
const options = { ttlMs: 120_000, callTimeoutMs: 30_000 }
const [holder, waiter] = [1, 2].map(() => createLeases({ store: newStore(), ...options }))

// A held lock excludes another client, which gets it after the release, with a higher token.
const firstLease = await holder.acquire('prices')
const waiting = waiter.acquire('prices', { waitMs: 60_000 })
// Meanwhile, the waiter opens its connection for wake-ups. A short wait ends with a StoreError until the store has
// responded that the key is held, so it is repeated.
let shortWaitError
do shortWaitError = await waiter.acquire('prices', { waitMs: 100 }).catch((error) => error)
while (/has not yet responded/.test(shortWaitError.message))
assert.ok(shortWaitError instanceof LeaseHeldError, String(shortWaitError))
await firstLease.release()
const secondLease = await waiting
assert.ok(secondLease.token > firstLease.token)

// The fence rejects a stale write.
for (const write of fencedWrites) {
  await write(secondLease.grant)
  await assert.rejects(async () => write(firstLease.grant), StaleTokenError)
}
await secondLease.release()

// An election and a schedule each run their function.
await new Promise((resolve) => holder.elect('mailer', async () => resolve()))
await new Promise((resolve) => holder.schedule('report', 100, resolve))

// A repeated call gets the recorded result.
if (records !== undefined) {
  let chargeCount = 0
  const charge = () => once(records, { key: 'order-1', fingerprint: fingerprintOf(100) }, () => ++chargeCount)
  assert.equal(await charge(), 1)
  assert.equal(await charge(), 1)
  await records.close()
}

// The cache loads a value once, and again after an invalidation.
if (cacheStore !== undefined) {
  const cache = createCache({ store: cacheStore, storeTimeoutMs: 30_000 })
  let loadCount = 0
  // This mode subscribes to invalidations.
  const prices = cache.namespace('prices', { load: () => ++loadCount, consistency: 'eventual' })
  assert.equal(await prices.get('tea'), 1)
  assert.equal(await prices.get('tea'), 1)

  await prices.invalidate('tea')
  assert.equal(await prices.get('tea'), 2)
  await cache.close()
}

await Promise.all([holder.close(), waiter.close()])
await close?.()
console.log('done')
