// Uses a Redis lock, a Postgres fence, `once` and the cache, on any runtime.
import assert from 'node:assert/strict'
import { createLeases, LeaseHeldError, StaleTokenError } from 'holdfast'
import { createCache } from 'holdfast/cache'
import { fingerprintOf, once } from 'holdfast/idempotency'
import { postgresFence, postgresRecords } from 'holdfast/postgres'
import { redisCacheStore, redisStore } from 'holdfast/redis'
import { Redis } from 'ioredis'
import pg from 'pg'

/** On a busy machine, the default timeout would turn a cache hit into a load. */
const STORE_TIMEOUT_MS = 60_000

export async function features({ DATABASE_URL, REDIS_URL }) {
  const redis = new Redis(REDIS_URL)
  const pool = new pg.Pool({ connectionString: DATABASE_URL })
  try {
    await checkFencedWrite(redis, pool)
    await checkOnce(pool)
    for (const consistency of [undefined, 'strong', 'eventual']) await checkCache(redis, consistency)
  } finally {
    await Promise.all([redis.quit(), pool.end()])
  }
}

async function checkFencedWrite(redis, pool) {
  const [holder, waiter] = [1, 2].map(() => createLeases({ store: redisStore(redis) }))
  const firstLease = await holder.acquire('prices')
  await assert.rejects(waiter.acquire('prices', { waitMs: 0 }), LeaseHeldError)
  const waiting = waiter.acquire('prices')
  await firstLease.release()
  const secondLease = await waiting

  await pool.query('create table prices as select 1 as price')
  const fence = postgresFence()
  const write = ({ grant }, price) =>
    fence.transaction(pool, grant, (tx) => tx.query('update prices set price = $1', [price]))
  await write(secondLease, 2)
  await assert.rejects(write(firstLease, 3), StaleTokenError)
  assert.deepEqual((await pool.query('select price from prices')).rows, [{ price: 2 }])

  await secondLease.release()
  await Promise.all([holder.close(), waiter.close()])
}

async function checkOnce(pool) {
  const records = postgresRecords(pool)
  const options = { key: 'order-1', fingerprint: fingerprintOf({ amount: 100 }) }

  assert.equal(await once(records, options, () => 'paid'), 'paid')
  assert.equal(await once(records, options, () => 'paid again'), 'paid')
  await records.close()
}

async function checkCache(redis, consistency) {
  const caches = [1, 2].map(() => createCache({ store: redisCacheStore(redis), storeTimeoutMs: STORE_TIMEOUT_MS }))
  let price = 1
  let loadCount = 0
  async function load() {
    loadCount++
    return price
  }
  const name = `prices-${consistency ?? 'default'}`
  const [writerPrices, readerPrices] = caches.map((cache) => cache.namespace(name, { load, consistency }))

  assert.equal(await writerPrices.get('tea'), 1, name)
  assert.equal(await readerPrices.get('tea'), 1, name)
  assert.equal(loadCount, 1, name)

  await writerPrices.update('tea', () => {
    price = 2
  })
  assert.equal(await writerPrices.get('tea'), 2, name)
  // With 'eventual', other processes learn of the write a little later.
  if (consistency !== 'eventual') assert.equal(await readerPrices.get('tea'), 2, name)

  await Promise.all(caches.map((cache) => cache.close()))
}
