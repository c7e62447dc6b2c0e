// `jitterMs` spreads out the entries of `scheduleEach`. The tests run in virtual time, from midnight.
import { expect, it } from 'vitest'
import { createJitter, delayMsOf } from '../../../../src/tasks/schedule/jitter.js'
import { createNextTimeFn } from '../../../../src/tasks/schedule/times.js'
import { DAY, HOUR, MINUTE } from '../../health/observed-cluster.js'
import { TenantCluster } from './tenant-cluster.js'

/** An hour of jitter delays this entry by 40 min 7 s. */
const ID = 332

it('an hour of jitter gives each five minutes a twelfth of 10,000 consecutive ids, within 10 %', () => {
  const next = createNextTimeFn(DAY)
  const delaysMs = Array.from({ length: 10_000 }, (_, id) =>
    delayMsOf({ next, jitter: createJitter(`sync:${id}`, HOUR) }, DAY),
  )

  for (let slot = 0; slot < 12; slot++) {
    const count = delaysMs.filter((ms) => Math.floor(ms / (5 * MINUTE)) === slot).length
    expect(Math.abs(count / (10_000 / 12) - 1), `slot ${slot}`).toBeLessThan(0.1)
  }
})

it.each([undefined, 1])('with the limit %s, an entry starts after its delay', async (limit) => {
  const tenants = new TenantCluster()
  tenants.upsertEntries('5 0 * * *', ID)
  tenants.startWorker({ jitterMs: HOUR, maxLateMs: 0, limit })

  await tenants.advanceTo(45 * MINUTE)
  expect(tenants.scheduledMinutes(ID)).toEqual([])
  await tenants.advanceTo(46 * MINUTE)

  expect(tenants.scheduledMinutes(ID)).toEqual([5])
})

it.each([
  ['nothing else happens', async () => {}],
  [
    'a deploy follows',
    async (tenants: TenantCluster, { leases }: ReturnType<TenantCluster['startWorker']>) => {
      await tenants.advanceUntilSettled(leases.close())
      tenants.startWorker({ jitterMs: HOUR, maxLateMs: 0 })
    },
  ],
  [
    'a pause ends before the start',
    async (tenants: TenantCluster) => {
      await tenants.operate('pause', `sync:${ID}`)
      await tenants.advance(MINUTE)
      await tenants.operate('resume', `sync:${ID}`)
    },
  ],
])('an entry that is edited during its delay still runs, if %s', async (_, afterEdit) => {
  const tenants = new TenantCluster()
  tenants.upsertEntries('5 0 * * *', ID)
  const worker = tenants.startWorker({ jitterMs: HOUR, maxLateMs: 0 })
  await tenants.advanceTo(10 * MINUTE)

  tenants.upsertEntries('0 9 * * *', ID)
  await tenants.advanceTo(20 * MINUTE)
  await afterEdit(tenants, worker)
  await tenants.advanceTo(46 * MINUTE)

  expect(tenants.scheduledMinutes(ID)).toEqual([5])
  expect(tenants.warningEvents).toEqual([])
})

it('an entry that is edited during a pause still runs, if the pause ends before its delay does', async () => {
  const tenants = new TenantCluster()
  tenants.upsertEntries('5 0 * * *', ID)
  tenants.startWorker({ jitterMs: HOUR, maxLateMs: 0 })
  await tenants.advanceTo(10 * MINUTE)
  await tenants.operate('pause', `sync:${ID}`)

  tenants.upsertEntries('0 9 * * *', ID)
  await tenants.advanceTo(20 * MINUTE)
  await tenants.operate('resume', `sync:${ID}`)
  await tenants.advanceTo(46 * MINUTE)

  expect(tenants.scheduledMinutes(ID)).toEqual([5])
})
