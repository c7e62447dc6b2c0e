// `ls` and `show` on a store in which the library has real schedules and partitions.
import { DatabaseSync } from '@photostructure/sqlite'
import { createLeases, type LeaseClient } from 'holdfast'
import { sqliteStore } from 'holdfast/sqlite'
import { expect, it, onTestFinished } from 'vitest'
import { waitUntil } from '../../servers/waiting.js'
import { createWorkspace, type Workspace } from '../harness.js'

function client(at: Workspace, holder: string): LeaseClient {
  const leases = createLeases({ store: sqliteStore({ path: at.file('leases.db'), Database: DatabaseSync }), holder })
  onTestFinished(() => leases.close())
  return leases
}

it("ls hides the library's keys without --all, and shows the user's own keys of the same form", async () => {
  const at = createWorkspace()
  const leases = client(at, 'a')
  let hasRun = false
  const report = leases.schedule('report', 50, () => {
    hasRun = true
  })
  const orders = leases.partition('orders', { count: 2, settleMs: 0 })
  await waitUntil('both have started', () => hasRun && orders.owned.length === 2)
  await report.stop()
  const own = ['club#0', 'club#members', 'club#plan', 'invoice#42', 'orders#2', 'orders#note', 'page#last']
  const held = await leases.acquire(own, { meta: { count: 5, last: 1 } })
  const keys = async (...args: string[]) =>
    JSON.parse((await at.holdfast('ls', '--json', ...args)).stdout).map(({ key }: { key: string }) => key)
  expect(await keys()).toEqual([...own, 'report'])
  expect(await keys('--all')).toEqual([...own, 'orders#0', 'orders#1', 'orders#members', 'report'].sort())
  const { stdout, stderr } = await at.holdfast('ls')
  expect(stderr).toBe('holdfast: --all shows 3 more (partition keys)\n')
  expect(stdout).toMatch(/^SCHEDULE +LAST RUN +OUTCOME.*\nreport +\S+Z +\w+ +\S+Z +\S+ m?s +a +\S+Z( \(overdue\))?\n$/m)
  await held.release()
})

it('show says which process owns which partitions, and which have no owner', async () => {
  const at = createWorkspace()
  const join = (holder: string) => client(at, holder).partition('orders', { count: 4, settleMs: 0 })
  const [a, b] = [join('a'), join('b')]
  await waitUntil('each owns two', () => a.owned.length === 2 && b.owned.length === 2)
  const { stdout } = await at.holdfast('show', 'orders')
  expect(stdout).toContain(`owner        a: ${a.owned.join(', ')}\n`)
  expect(stdout).toContain(`owner        b: ${b.owned.join(', ')}\n`)
  expect(JSON.parse((await at.holdfast('show', 'orders', '--json')).stdout)).toEqual({
    key: 'orders',
    members: expect.arrayContaining(['a', 'b']),
    partitions: [0, 1, 2, 3].map((partition) => ({
      partition,
      holder: a.owned.includes(partition) ? 'a' : 'b',
      token: expect.any(Number),
    })),
  })
  await Promise.all([a.stop(), b.stop()])
  expect((await at.holdfast('show', 'orders')).stdout).toBe(
    'key          orders\npartitions   4\nno owner     0, 1, 2, 3\n',
  )
})

it('show keeps two owners of partitions apart although they have the same name, as containers can', async () => {
  const at = createWorkspace()
  const both = [1, 2].map(() => client(at, 'app:1').partition('orders', { count: 4, settleMs: 0 }))
  await waitUntil('each owns two', () => both.every(({ owned }) => owned.length === 2))
  const { stdout } = await at.holdfast('show', 'orders')
  for (const { owned } of both) expect(stdout).toContain(`owner        app:1: ${owned.join(', ')}\n`)
  await Promise.all(both.map((one) => one.stop()))
})
