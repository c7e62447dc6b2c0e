// A report runs about once a second, and is allowed to finish during a shutdown. Release 2 replaces the interval with a
// cron pattern, so its runs are due at different times.
import { hang, pause } from '../repeat.mjs'
import { runTaskUntilDone, untilStopping } from '../turns.mjs'

function scheduleReport({ leases, settings, log }, name, onRun) {
  const options = {
    ttlMs: 3 * settings.ttlMs,
    finishOnShutdown: true,
    maxHoldMs: settings.hangs ? settings.ttlMs : undefined,
  }

  return leases.schedule(name, settings.release === 1 ? 900 : '* * * * * *', options, async (run) => {
    if (settings.hangs) await hang(log('hung', { job: 'report' }))
    const time = run.scheduledFor.getTime()
    log('done', { job: 'report', key: name, time, earlyMs: time - (Date.now() - settings.clockOffsetMs) })
    await pause(20, run.signal)
    onRun?.()
  })
}

export function run(app) {
  for (let i = 0; i < app.settings.scale; i++) scheduleReport(app, `report-${i}`)
  return untilStopping(app)
}

export const runOnce = (app) => runTaskUntilDone((done) => scheduleReport(app, 'report-0', done))
