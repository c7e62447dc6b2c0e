// The warnings of failing tasks, in virtual time.
import { beforeEach, expect, it } from 'vitest'
import { StoreError, scheduleEach } from '../../src/index.js'
import { captureWarnings } from '../core/capture-warnings.js'
import { Cluster, type Node, untilAborted } from './cluster.js'

let cluster: Cluster
let node: Node
beforeEach(() => {
  cluster = new Cluster()
  node = cluster.start({ keepWarnings: true })
})

it('failing partitions do not hide a failed schedule, and their events still name each partition', async () => {
  const printed = captureWarnings()
  node.leases.partition('orders', { count: 8 }, () => Promise.reject(new Error('no queue')))
  node.leases.schedule('report', '30 0 0 * * *', () => Promise.reject(new Error('no printer')))
  await cluster.advance(40_000)
  expect(printed).toEqual([
    expect.stringMatching(/"orders#\d" failed: no queue\. Holdfast will try again\.$/),
    expect.stringMatching(/"report" failed: no printer\. .*Fix the cause first\.$/),
  ])
  expect(new Set(cluster.events('work-failed').map(({ key }) => key)).size).toBe(9)
})

it('failing entries of a schedule set do not hide a failed schedule', async () => {
  const printed = captureWarnings()
  const list = () => Array.from({ length: 8 }, (_, id) => ({ id, cron: '10 0 0 * * *' }))
  scheduleEach(node.leases, 'digest', { list }, () => Promise.reject(new Error('no mail')))
  node.leases.schedule('report', '30 0 0 * * *', () => Promise.reject(new Error('no printer')))
  await cluster.advance(40_000)
  expect(printed).toEqual([
    ...Array(5).fill(expect.stringMatching(/"digest:\d" failed: no mail/)),
    expect.stringMatching(/"report" failed: no printer/),
  ])
})

it('overdue partitions share one warning', async () => {
  const printed = captureWarnings()
  const orders = node.leases.partition('orders', { count: 8 }, () => new Promise(() => {}))
  await cluster.advance(30_000)
  void orders.stop().catch(() => {})
  await cluster.advance(15_000)
  expect(cluster.events('work-overdue')).toHaveLength(8)
  expect(printed).toEqual([expect.stringMatching(/^HOLDFAST_WORK_OVERDUE: the work for "orders#\d"/)])
})

it('an election does not blame its work for a rejected login, and tries again as it says', async () => {
  const printed = captureWarnings()
  node.network.always('any', { fail: new StoreError('login rejected', { outcome: 'none', permanent: true }) })
  const task = node.leases.elect('mailer', untilAborted)
  await cluster.advance(100)
  expect(printed).toEqual([
    'HOLDFAST_WORK_FAILED: Holdfast could not coordinate "mailer": login rejected. Holdfast will try again.',
  ])
  node.network.heal()
  await cluster.advanceUntil(() => task.lease)
})

it('a leader that fails while it is stopping promises no retry', async () => {
  const printed = captureWarnings()
  const task = node.leases.elect('mailer', async (lease) => {
    await untilAborted(lease)
    throw new Error('could not flush')
  })
  await cluster.advance(100)
  await cluster.advanceUntilSettled(task.stop())
  expect(printed).toEqual(['HOLDFAST_WORK_FAILED: the work for "mailer" failed: could not flush. Fix the cause.'])
})

it('a schedule prints only the cause of an unsent read, and its event keeps the whole error', async () => {
  const printed = captureWarnings()
  const error = new StoreError('an inspection was not sent: no route', { outcome: 'none' })
  node.network.always('any', { fail: error })
  node.leases.schedule('report', '* * * * *', () => {})
  await cluster.advanceUntil(() => printed.length > 0)
  expect(printed).toEqual([
    'HOLDFAST_WORK_FAILED: Holdfast could not coordinate "report": no route. Holdfast will try again.',
  ])
  expect(cluster.events('work-failed')[0]?.cause).toBe(error)
})

it('a leader that was frozen blames the process for its lost lease, and not the store', async () => {
  const printed = captureWarnings()
  node.leases.elect('mailer', untilAborted)
  await cluster.advance(100)
  node.process.pause()
  await cluster.advance(40_000)
  node.process.resume()
  await cluster.advance(1_000)
  expect(printed).toEqual([expect.stringMatching(/^HOLDFAST_LEASE_LOST: .*deadline\. Look for a paused process/)])
})
