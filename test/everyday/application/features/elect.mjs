// The processes elect one leader, which runs the `mailer` job.
import { hang } from '../repeat.mjs'
import { runTaskUntilDone, untilStopping, workOneStep } from '../turns.mjs'

const electMailer = (app, name, onStep) =>
  app.leases.elect(name, { ttlMs: app.settings.ttlMs * app.settings.release }, async (lease) => {
    while (!lease.signal.aborted) await workOneStep(app, 'mailer', lease).then(onStep)
  })

export function run(app) {
  const { leases, settings, log } = app
  if (settings.hangs)
    leases.elect('mailer-0', { maxHoldMs: settings.ttlMs }, () => hang(log('hung', { job: 'mailer' })))
  else for (let i = 0; i < settings.scale; i++) electMailer(app, `mailer-${i}`)
  return untilStopping(app)
}

export const runOnce = (app) => runTaskUntilDone((done) => electMailer(app, 'mailer-0', done))
