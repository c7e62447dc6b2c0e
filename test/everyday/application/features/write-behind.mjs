// Each process increments a counter under its own key, with write-behind. `save` appends every value to a table.
import { createCache } from 'holdfast/cache'
import { postgresJournal } from 'holdfast/postgres'
import { hang, repeat } from '../repeat.mjs'

function openCounter({ settings, pool, log }) {
  const { tenant, hangs, release } = settings
  const writeBehind = postgresJournal(pool, {
    owner: tenant,
    everyMs: 200 * release,
    saveTimeoutMs: hangs ? 1_000 : 30_000,
    async save(tx, entries) {
      if (hangs) await hang()
      const columns = [entries.map(([key]) => key), entries.map(([, n]) => n)]
      await tx.query('insert into counts (tenant, key, n) select $1, * from unnest($2::text[], $3::int[])', [
        tenant,
        ...columns,
      ])
    },
  })
  const cache = createCache()
  const counts = cache.namespace('counts', { writeBehind })

  let n = 0
  const increment = async (key) => {
    const value = ++n
    await counts.set(key, value)
    log('confirmed', { job: 'save', key, n: value })
  }
  return { cache, increment, key: `${tenant}/${settings.name}` }
}

/** Logs `done` for each value after `lastSaved` that has reached the table, and returns the highest saved value. */
async function logSaved({ pool, log }, key, lastSaved) {
  const { rows } = await pool.query('select max(n) as n from counts where key = $1', [key])
  for (let n = lastSaved; n < rows[0].n; n++) log('done', { job: 'save' })
  return rows[0].n ?? lastSaved
}

export async function run(app) {
  const { cache, increment, key } = openCounter(app)
  let lastSaved = 0
  const incrementAndLogSaved = async () => {
    await increment(key)
    lastSaved = await logSaved(app, key, lastSaved)
  }
  await repeat(app, 'save', incrementAndLogSaved, 200 / app.settings.scale)
  await cache.close()
}

export async function runOnce(app) {
  const { cache, increment, key } = openCounter(app)
  await increment(key)
  await cache.close()
  await logSaved(app, key, 0)
}
