// The processes share the partitions of the orders. With `hangs`, the call for one id in each partition never settles.
import { hang } from '../repeat.mjs'
import { runTaskUntilDone, untilStopping, workOneStep } from '../turns.mjs'

function startPartitions(app, onStep) {
  const { leases, settings, log } = app
  const options = {
    count: 2 * settings.scale,
    settleMs: 1_000 * settings.release,
    ttlMs: settings.ttlMs * settings.release,
  }
  const orders = leases.partition('shares', options, async (lease) => {
    const job = `orders-${lease.partition}`
    if (settings.hangs) {
      const id = [...'abcdefghijklmnop'].find((candidate) => orders.partitionOf(candidate) === lease.partition)
      orders.run(id, () => hang(log('hung', { job }))).catch(() => {})
    }
    while (!lease.signal.aborted) await workOneStep(app, job, lease).then(() => onStep?.(job))
  })
  return orders
}

export function run(app) {
  startPartitions(app)
  return untilStopping(app)
}

/** When two short-lived processes run concurrently, each may get only one partition. */
export function runOnce(app) {
  const servedJobs = new Set()
  const wantedCount = app.settings.isAlone ? 2 : 1
  return runTaskUntilDone((done) => startPartitions(app, (job) => servedJobs.add(job).size >= wantedCount && done()))
}
