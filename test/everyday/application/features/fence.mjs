// Each holder of `ledger` writes through a fence, and then tries a stale write with its process's previous grant. The
// fence is in Redis, MySQL or MongoDB if the leases are, and otherwise in the application's database.
import { mongodbFence } from 'holdfast/mongodb'
import { mysqlFence } from 'holdfast/mysql'
import { postgresFence } from 'holdfast/postgres'
import { redisFence } from 'holdfast/redis'
import { repeat } from '../repeat.mjs'

function openFence({ settings, fence: setupFence, pool, redis, mysql, mongodb }) {
  if (mongodb !== undefined) {
    const fence = mongodbFence(mongodb)
    return { install() {}, write: (grant) => fence.transaction(grant) }
  }

  if (settings.store !== 'redis') {
    const fence = setupFence ?? (mysql === undefined ? postgresFence() : mysqlFence())
    return { install() {}, write: (grant) => fence.transaction(mysql ?? pool, grant) }
  }

  const fence = redisFence(redis)
  return {
    install: () => fence.install(),
    write: (grant) => fence.set(grant, `${settings.tenant}:ledger`, grant.token),
  }
}

function createWriter(app) {
  const fence = openFence(app)
  let latestGrant

  async function write(type, grant) {
    const startMs = app.nowMs()
    await fence.write(grant)
    app.log(type, { job: 'ledger', token: grant.token, startMs })
  }

  return async () => {
    if (latestGrant === undefined) await fence.install()
    const staleGrant = latestGrant
    // A commit on a half-open connection has no time limit.
    await app.leases.hold('ledger', { waitMs: 60_000, maxHoldMs: 60_000 }, ({ grant }) => {
      latestGrant = grant
      return write('done', grant)
    })

    if (staleGrant === undefined) return
    await write('stale write', staleGrant).catch(({ code }) => app.log('refused', { job: 'ledger', code }))
  }
}

export const run = (app) => repeat(app, 'ledger', createWriter(app), 300)

export const runOnce = (app) => createWriter(app)()
