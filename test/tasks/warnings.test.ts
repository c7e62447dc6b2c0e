// @module-tag isolated
// The warnings that failing tasks print: each must name the real cause, and a flood of failures in one task must not
// hide the failure of another. The tests run in virtual time, which starts at midnight.
import { beforeEach, expect, it } from 'vitest'
import { StoreError, scheduleEach } from '../../src/index.js'
import { captureWarnings } from '../core/capture-warnings.js'
import { Cluster, type Node, untilAborted } from './cluster.js'

const AT_10_SECONDS = '10 0 0 * * *'
const AT_30_SECONDS = '30 0 0 * * *'

let cluster: Cluster
let node: Node
beforeEach(() => {
  cluster = new Cluster()
  node = cluster.start()
})

it('the warning for failing partitions does not hide a failed schedule, and events name each partition', async () => {
  const warnings = captureWarnings()

  node.leases.partition('orders', { count: 8 }, () => Promise.reject(new Error('no queue')))
  node.leases.schedule('report', AT_30_SECONDS, () => Promise.reject(new Error('no printer')))
  await cluster.advance(40_000)

  expect(warnings).toEqual([
    expect.stringMatching(/"orders#\d" failed: no queue\. Holdfast will try again\.$/),
    expect.stringMatching(/"report" failed: no printer\. .*Fix the cause first\.$/),
  ])
  expect(new Set(cluster.events('work-failed').map(({ key }) => key)).size).toBe(9) // 8 partitions and the schedule
})

it('the warnings for failing entries of a schedule set do not hide a failed schedule', async () => {
  const warnings = captureWarnings()
  const list = () => Array.from({ length: 8 }, (_, id) => ({ id, cron: AT_10_SECONDS }))

  scheduleEach(node.leases, 'digest', { list }, () => Promise.reject(new Error('no mail')))
  node.leases.schedule('report', AT_30_SECONDS, () => Promise.reject(new Error('no printer')))
  await cluster.advance(40_000)

  // Only five of the eight entries get their own warning, because warnings are rate-limited.
  expect(warnings).toEqual([
    ...Array(5).fill(expect.stringMatching(/"digest:\d" failed: no mail/)),
    expect.stringMatching(/"report" failed: no printer/),
  ])
})

it('partitions whose work ignores its abort signal share one WORK_OVERDUE warning', async () => {
  const warnings = captureWarnings()
  const orders = node.leases.partition('orders', { count: 8 }, () => new Promise(() => {}))
  await cluster.advance(30_000)

  void orders.stop().catch(() => {})
  await cluster.advance(15_000) // longer than the default drainMs

  expect(cluster.events('work-overdue')).toHaveLength(8)
  expect(warnings).toEqual([expect.stringMatching(/^HOLDFAST_WORK_OVERDUE: the work for "orders#\d"/)])
})

it("if authentication fails, an election's warning does not blame the work, and the election retries", async () => {
  const warnings = captureWarnings()
  node.network.always('any', { fail: new StoreError('login rejected', { outcome: 'none', permanent: true }) })

  const task = node.leases.elect('mailer', untilAborted)
  await cluster.advance(100)
  expect(warnings).toEqual([
    'HOLDFAST_WORK_FAILED: Holdfast could not coordinate "mailer": login rejected. Holdfast will try again.',
  ])

  node.network.heal()
  await cluster.advanceUntil(() => task.lease)
})

it('if a leader fails while it is stopping, the warning does not promise a retry', async () => {
  const warnings = captureWarnings()
  const task = node.leases.elect('mailer', async (lease) => {
    await untilAborted(lease)
    throw new Error('could not flush')
  })
  await cluster.advance(100)

  await cluster.advanceUntilSettled(task.stop())

  expect(warnings).toEqual(['HOLDFAST_WORK_FAILED: the work for "mailer" failed: could not flush. Fix the cause.'])
})

it("if a schedule's read was not sent, the warning has only the cause, and the event the whole error", async () => {
  const warnings = captureWarnings()
  const error = new StoreError('an inspection was not sent: no route', { outcome: 'none' })
  node.network.always('any', { fail: error })

  node.leases.schedule('report', '* * * * *', () => {})
  await cluster.advanceUntil(() => warnings.length > 0)

  expect(warnings).toEqual([
    'HOLDFAST_WORK_FAILED: Holdfast could not coordinate "report": no route. Holdfast will try again.',
  ])
  expect(cluster.events('work-failed')[0]?.cause).toBe(error)
})

it('if a frozen leader loses its lease, the warning points to a paused process instead of the store', async () => {
  const warnings = captureWarnings()
  node.leases.elect('mailer', untilAborted)
  await cluster.advance(100)

  node.process.pause()
  await cluster.advance(40_000) // longer than the default TTL
  node.process.resume()
  await cluster.advance(1_000)

  expect(warnings).toEqual([expect.stringMatching(/^HOLDFAST_LEASE_LOST: .*deadline\. Look for a paused process/)])
})
