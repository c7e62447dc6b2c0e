// Two locks: `orders` is acquired repeatedly and held briefly, and `import` is held until its signal aborts.
import { hang, repeat } from '../repeat.mjs'
import { workOneStep } from '../turns.mjs'

export async function run(app) {
  const { leases, settings, log } = app
  const options = { ttlMs: settings.ttlMs * settings.release, waitMs: 60_000 }
  const processOrder = (lease) => workOneStep(app, 'orders', lease, settings.orderMs ?? 20)
  const repeatOrders = (_, i) => repeat(app, 'orders', () => leases.hold(`orders-${i}`, options, processOrder))

  if (settings.hangs) {
    await leases.hold('import', { ...options, maxHoldMs: settings.ttlMs }, () => hang(log('hung', { job: 'import' })))
  }

  const holdImport = () =>
    leases.hold('import', options, async (lease) => {
      while (!lease.signal.aborted) await workOneStep(app, 'import', lease, 100)
    })
  await Promise.all([...Array.from({ length: settings.scale }, repeatOrders), repeat(app, 'import', holdImport)])
}

export async function runOnce(app) {
  await app.leases.tryHold('import', (lease) => workOneStep(app, 'import', lease, 20))
  if (app.settings.onlyTryHold) return
  await app.leases.hold('orders-0', { waitMs: 60_000 }, (lease) => workOneStep(app, 'orders', lease, 20))
}
