// Each holder of `ledger` writes through a fence, and then tries the same with the grant that its process had before.
// The fence is in Redis, MySQL or MongoDB if the leases are, and otherwise in the application's database.
import { mongodbFence } from 'holdfast/mongodb'
import { mysqlFence } from 'holdfast/mysql'
import { postgresFence } from 'holdfast/postgres'
import { redisFence } from 'holdfast/redis'
import { repeat } from '../repeat.mjs'

function fenceOf({ settings, pool, redis, mysql, mongodb }) {
  if (mongodb !== undefined) {
    const fence = mongodbFence(mongodb)
    return { install() {}, write: (grant) => fence.transaction(grant) }
  }
  if (settings.store !== 'redis') {
    const fence = mysql === undefined ? postgresFence() : mysqlFence()
    return { install() {}, write: (grant) => fence.transaction(mysql ?? pool, grant) }
  }
  const fence = redisFence(redis)
  return {
    install: () => fence.install(),
    write: (grant) => fence.set(grant, `${settings.tenant}:ledger`, grant.token),
  }
}

function writerOf(app) {
  const fence = fenceOf(app)
  let earlier
  async function write(type, grant) {
    const from = app.now()
    await fence.write(grant)
    app.log(type, { job: 'ledger', token: grant.token, from })
  }
  return async () => {
    if (earlier === undefined) await fence.install()
    const stale = earlier
    // A commit on a half-open connection has no time limit.
    await app.leases.hold('ledger', { waitMs: 60_000, maxHoldMs: 60_000 }, ({ grant }) => {
      earlier = grant
      return write('done', grant)
    })
    if (stale === undefined) return
    await write('stale write', stale).catch(({ code }) => app.log('refused', { job: 'ledger', code }))
  }
}

export const run = (app) => repeat(app, 'ledger', writerOf(app), 300)

export const runOnce = (app) => writerOf(app)()
