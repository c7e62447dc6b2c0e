// `ls` and `show` on a store in which the library has real schedules and partitions.
import { DatabaseSync } from '@photostructure/sqlite'
import { createLeases, type Leases } from 'holdfast'
import { sqliteStore } from 'holdfast/sqlite'
import { expect, it, onTestFinished } from 'vitest'
import { waitUntil } from '../../servers/waiting.js'
import { createWorkspace, type Workspace } from '../harness.js'

function createClient(workspace: Workspace, holder: string): Leases {
  const leases = createLeases({
    store: sqliteStore({ path: workspace.file('leases.db'), Database: DatabaseSync }),
    holder,
  })
  onTestFinished(() => leases.close())
  return leases
}

it("ls hides the library's keys without --all, and shows user keys that only look like them", async () => {
  const workspace = createWorkspace()
  const leases = createClient(workspace, 'a')
  let hasRun = false
  const report = leases.schedule('report', 50, () => {
    hasRun = true
  })
  const orders = leases.partition('orders', { count: 2, settleMs: 0 })
  await waitUntil('the schedule has run and both partitions are owned', () => hasRun && orders.owned.length === 2)
  await report.stop()

  // Both the names and the meta resemble the library's own records.
  const userKeys = ['club#0', 'club#members', 'club#plan', 'invoice#42', 'orders#2', 'orders#note', 'page#last']
  const held = await leases.acquire(userKeys, { meta: { count: 5, last: 1 } })

  const listKeys = async (...args: string[]) =>
    JSON.parse((await workspace.holdfast('ls', '--json', ...args)).stdout).map(({ key }: { key: string }) => key)
  expect(await listKeys()).toEqual([...userKeys, 'report'])
  expect(await listKeys('--all')).toEqual([...userKeys, 'orders#0', 'orders#1', 'orders#members', 'report'].sort())

  const { stdout, stderr } = await workspace.holdfast('ls')
  expect(stderr).toBe('holdfast: --all shows 3 more (partition keys)\n')
  expect(stdout).toMatch(/^SCHEDULE +LAST RUN +OUTCOME.*\nreport +\S+Z +\w+ +\S+Z +\S+ m?s +a +\S+Z( \(overdue\))?\n$/m)

  await held.release()
})

it('show says which process owns which partitions, and which have no owner', async () => {
  const workspace = createWorkspace()
  const join = (holder: string) => createClient(workspace, holder).partition('orders', { count: 4, settleMs: 0 })
  const memberA = join('a')
  const memberB = join('b')
  await waitUntil('each member owns two partitions', () => memberA.owned.length === 2 && memberB.owned.length === 2)

  const { stdout } = await workspace.holdfast('show', 'orders')
  expect(stdout).toContain(`owner        a: partitions ${memberA.owned.join(', ')}\n`)
  expect(stdout).toContain(`owner        b: partitions ${memberB.owned.join(', ')}\n`)
  expect(JSON.parse((await workspace.holdfast('show', 'orders', '--json')).stdout)).toEqual({
    key: 'orders',
    members: expect.arrayContaining(['a', 'b']),
    partitions: [0, 1, 2, 3].map((partition) => ({
      partition,
      holder: memberA.owned.includes(partition) ? 'a' : 'b',
      token: expect.any(Number),
    })),
  })

  await Promise.all([memberA.stop(), memberB.stop()])
  expect((await workspace.holdfast('show', 'orders')).stdout).toBe(
    'key          orders\npartitions   4\nno owner     partitions 0, 1, 2, 3\n',
  )
})

it('show keeps two owners of partitions apart even if they have the same name, as containers can', async () => {
  const workspace = createWorkspace()
  const members = [1, 2].map(() => createClient(workspace, 'app:1').partition('orders', { count: 4, settleMs: 0 }))
  await waitUntil('each member owns two partitions', () => members.every(({ owned }) => owned.length === 2))

  const { stdout } = await workspace.holdfast('show', 'orders')
  for (const { owned } of members) expect(stdout).toContain(`owner        app:1: partitions ${owned.join(', ')}\n`)

  await Promise.all(members.map((member) => member.stop()))
})

it('check and show report a dropped single run, and the command that they print runs it', async () => {
  const workspace = createWorkspace()
  const date = new Date('2020-06-01T09:00Z')
  const scheduledTimes: Date[] = []
  const startWorker = () =>
    createClient(workspace, 'a').schedule('launch', date, ({ scheduledFor }) => void scheduledTimes.push(scheduledFor))
  const show = async () => (await workspace.holdfast('show', 'launch')).stdout
  const worker = startWorker()
  await waitUntil('the run is dropped', async () => /none \(dropped\).*within maxLateMs/s.test(await show()))
  await worker.stop()

  const { code, stdout } = await workspace.holdfast('check')
  expect(code).toBe(1)
  await workspace.holdfast(...(/run-now launch .*/.exec(stdout)?.[0].split(' ') ?? []))
  // A new worker reads the request at once, whereas a running one polls for it.
  startWorker()

  await waitUntil('the run is done', async () => (await show()).includes('none (done)'))
  expect(scheduledTimes).toEqual([date])
  expect((await workspace.holdfast('check')).code).toBe(0)
})
