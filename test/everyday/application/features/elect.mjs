// One process at a time is the mailer.
import { hang } from '../repeat.mjs'
import { step, untilDone, untilStopping } from '../turns.mjs'

const mailer = (app, name, onStep) =>
  app.leases.elect(name, { ttlMs: app.settings.ttlMs * app.settings.release }, async (lease) => {
    while (!lease.signal.aborted) await step(app, 'mailer', lease).then(onStep)
  })

export function run(app) {
  const { leases, settings, log } = app
  if (settings.hangs)
    leases.elect('mailer-0', { maxHoldMs: settings.ttlMs }, () => hang(log('hung', { job: 'mailer' })))
  else for (let i = 0; i < settings.scale; i++) mailer(app, `mailer-${i}`)
  return untilStopping(app)
}

export const runOnce = (app) => untilDone((done) => mailer(app, 'mailer-0', done))
