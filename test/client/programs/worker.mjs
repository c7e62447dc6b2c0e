// Works under a lease until SIGTERM. The work then ends at once, slowly, or never.

import { sqliteStore } from 'holdfast/sqlite'
import Database from 'libsql'
import { args, open, pause, say } from './client.mjs'

const [path, how, ttlMs] = args
const leases = await open({ store: sqliteStore({ path, Database }) })
process.once('SIGTERM', () => {
  say('asked to stop')
  leases.close({ drainMs: how === 'never' ? 1_000 : 30_000 }).then(
    () => say('closed'),
    (error) => say(`not closed: ${error.code} ${error.keys}`),
  )
})
const work = async ({ signal }) => {
  say('working')
  const alive = setInterval(() => {}, 1_000)
  await new Promise((resolve) => {
    signal.addEventListener('abort', resolve)
    process.once('SIGTERM', resolve) // for the naive client, which aborts no signal
  })
  if (how === 'slow') await pause(400)
  if (how === 'never') await pause(60_000)
  clearInterval(alive)
  say('work ended')
}
await leases
  .hold('job', { ttlMs: Number(ttlMs), renewEveryMs: 100 }, work)
  .catch((error) => say(`hold: ${error.code ?? error.message}`))
