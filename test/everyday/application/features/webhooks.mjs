// All processes get the same webhooks, one for every 200 ms of the machine's clock, and credit each in a transaction of
// Drizzle on the setup's `pool`. Drizzle never releases a connection whose `begin` has failed.
import { sql } from 'drizzle-orm'
import { drizzle } from 'drizzle-orm/node-postgres'
import { onceInTransaction } from 'holdfast/idempotency'
import { repeat } from '../repeat.mjs'

const PERIOD_MS = 200

export async function run(app) {
  const { settings, pool, records, log, nowMs } = app
  const db = drizzle({ client: pool })

  async function credit() {
    const key = `${settings.tenant}/webhook-${Math.floor(nowMs() / PERIOD_MS)}`
    await db.transaction((tx) =>
      onceInTransaction(tx, records, { key, fingerprint: 'the same' }, async () => {
        await tx.execute(sql`insert into credits values (${key})`)
      }),
    )
    log('done', { job: 'credits', key })
  }

  await repeat(app, 'credits', credit, PERIOD_MS)
}
