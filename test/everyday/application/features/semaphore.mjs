// Two callers in each process compete for the permits of a semaphore. Release 1 has two permits, and release 2 has
// three.
import { hang, pause, repeat } from '../repeat.mjs'

const semaphoreLimit = ({ release }) => 1 + release

function upload({ leases, settings, log, nowMs }, key) {
  const limit = semaphoreLimit(settings)
  return leases.hold(key, { limit, waitMs: 60_000 }, async (lease) => {
    const startMs = nowMs()
    await pause(150, lease.signal)
    const endMs = nowMs()
    if (lease.held) log('done', { job: 'uploads', key, limit, token: lease.token, startMs, endMs })
  })
}

export async function run(app) {
  const { leases, settings, log } = app
  if (settings.hangs) {
    const hungUpload = () => hang(log('hung', { job: 'uploads' }))
    const options = { limit: semaphoreLimit(settings), maxHoldMs: settings.ttlMs, waitMs: 60_000 }
    await Promise.all([leases.hold('uploads-0', options, hungUpload), leases.hold('uploads-0', options, hungUpload)])
  }

  const runCaller = (_, i) => repeat(app, 'uploads', () => upload(app, `uploads-${i % settings.scale}`), 150)
  await Promise.all(Array.from({ length: 2 * settings.scale }, runCaller))
}

export const runOnce = (app) => upload(app, 'uploads-0')
