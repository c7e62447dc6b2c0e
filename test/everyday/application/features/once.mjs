// All processes try to charge the same payments, one for every 300 ms of the machine's clock. The idempotency records
// come from the setup call, or are in Redis or MongoDB if the leases are, and otherwise in the application's database.
import { once } from 'holdfast/idempotency'
import { mongodbRecords } from 'holdfast/mongodb'
import { postgresRecords } from 'holdfast/postgres'
import { redisRecords } from 'holdfast/redis'
import { hang, pause, repeat } from '../repeat.mjs'

const PERIOD_MS = 300

function openRecords({ settings, records, pool, storeRedis, mongodb }) {
  if (records !== undefined) return records
  if (mongodb !== undefined) return mongodbRecords(mongodb)
  return settings.store === 'redis' ? redisRecords(storeRedis) : postgresRecords(pool)
}

async function pay({ settings, log, nowMs, stopping }, records) {
  const key = `${settings.tenant}/payment-${Math.floor(nowMs() / PERIOD_MS)}`
  const options = { key, fingerprint: 'the same', ttlMs: settings.ttlMs * settings.release, signal: stopping }

  const receipt = await once(records, options, async () => {
    log('charged', { job: 'payments', key })
    await (settings.hangs ? hang() : pause(20))
    return settings.name
  })
  log('done', { job: 'payments', key, receipt })
}

export async function run(app) {
  const records = openRecords(app)
  await repeat(app, 'payments', () => pay(app, records), PERIOD_MS)
  await records.close()
}

export async function runOnce(app) {
  const records = openRecords(app)
  await pay(app, records)
  await records.close()
}
