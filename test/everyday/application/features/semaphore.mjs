// Two callers in each process compete for the places of a semaphore. The second release has one place more.
import { hang, pause, repeat } from '../repeat.mjs'

const limitOf = ({ release }) => 1 + release

function work({ leases, settings, log, now }, key) {
  const limit = limitOf(settings)
  return leases.hold(key, { limit, waitMs: 60_000 }, async (lease) => {
    const from = now()
    await pause(150, lease.signal)
    const to = now()
    if (lease.held) log('done', { job: 'uploads', key, limit, token: lease.token, from, to })
  })
}

export async function run(app) {
  const { leases, settings, log } = app
  if (settings.hangs) {
    const hung = () => hang(log('hung', { job: 'uploads' }))
    const options = { limit: limitOf(settings), maxHoldMs: settings.ttlMs, waitMs: 60_000 }
    await Promise.all([leases.hold('uploads-0', options, hung), leases.hold('uploads-0', options, hung)])
  }
  const caller = (_, i) => repeat(app, 'uploads', () => work(app, `uploads-${i % settings.scale}`), 150)
  await Promise.all(Array.from({ length: 2 * settings.scale }, caller))
}

export const runOnce = (app) => work(app, 'uploads-0')
