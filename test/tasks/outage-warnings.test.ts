// @module-tag isolated
// What elections and schedules print while their store fails, in virtual time.
import { beforeEach, expect, it, vi } from 'vitest'
import { StaleTokenError, StoreError, scheduleEach } from '../../src/index.js'
import { captureWarnings } from '../core/capture-warnings.js'
import { Cluster, type Node, untilAborted } from './cluster.js'

const DOWN = { fail: new StoreError('connection refused', { outcome: 'none' }) }
const DENIED = { fail: new StoreError('permission denied', { outcome: 'none', permanent: true }) }

let cluster: Cluster
let node: Node
let printed: string[]
beforeEach(() => {
  cluster = new Cluster()
  node = cluster.start()
  printed = captureWarnings()
})

const linesWith = (text: string): string[] => printed.filter((line) => line.includes(text))

/** The text below the first warning that contains `text`. */
function detailOf(text: string): string | undefined {
  const [, options] = vi.mocked(process.emitWarning).mock.calls[printed.findIndex((line) => line.includes(text))] ?? []
  return (options as { detail?: string }).detail
}

it('an outage prints one "could not coordinate" for all jobs, and then its recovery', async () => {
  node.leases.schedule('report', '*/20 * * * * *', () => {})
  scheduleEach(node.leases, 'digest', { list: () => [{ id: 1, cron: '*/20 * * * * *' }] }, () => {})
  await cluster.advance(15_000)

  node.network.always('any', DOWN)
  node.leases.elect('mailer', untilAborted)
  await cluster.advance(15_000)
  node.network.heal()
  await cluster.advance(120_000)

  const failedKeys = new Set(cluster.events('work-failed').map(({ key }) => key))
  expect(failedKeys).toEqual(new Set(['report', 'digest:1', 'mailer']))
  expect(linesWith('could not coordinate')).toHaveLength(1)
  expect(printed.at(-1)).toMatch(/^HOLDFAST_STORE_RECOVERED/)
})

it.each([
  ['a temporary', DOWN],
  ['a permanent', DENIED],
])('%s store error has no stack, and does not hide the failed run that follows it', async (_, fault) => {
  node.network.always('any', fault)
  // Due 10 s after the clock's start, when the store works again.
  node.leases.schedule('invoice', '10 0 0 * * *', () => Promise.reject(new Error('no address')))
  await cluster.advance(2_000)

  node.network.heal()
  await cluster.advance(10_000)

  expect(detailOf('could not coordinate')).toBeUndefined()
  expect(linesWith('no address')).toHaveLength(1)
  expect(detailOf('no address')).toContain('outage-warnings.test.ts')
})

it('a store error that the work itself throws keeps its stack', async () => {
  node.leases.elect('mailer', () => Promise.reject(DOWN.fail))
  await cluster.advance(100)

  expect(detailOf('the work for "mailer" failed')).toBe(DOWN.fail.stack)
})

it('a permanent error is printed for each job', async () => {
  node.network.always('any', DENIED)
  node.leases.elect('mailer', untilAborted)
  node.leases.elect('indexer', untilAborted)
  await cluster.advance(100)

  expect(printed).toEqual([expect.stringContaining('"mailer"'), expect.stringContaining('"indexer"')])
})

it('no count of permanent errors follows the recovery', async () => {
  node.network.always('any', DENIED)
  node.leases.elect('mailer', untilAborted)
  await cluster.advanceUntil(() => linesWith('STORE_FAILING').length > 0)

  node.network.heal()
  await cluster.advance(120_000)

  expect(cluster.events('work-failed').length).toBeGreaterThan(1)
  expect(printed.at(-1)).toMatch(/^HOLDFAST_STORE_RECOVERED/)
})

it('work that is overdue while the store hangs is not blamed for ignoring its signal', async () => {
  node.leases.elect('mailer', () => new Promise(() => {}))
  await cluster.advance(100)

  node.network.hang()
  await cluster.advanceUntil(() => linesWith('WORK_OVERDUE').length > 0)

  expect(linesWith('WORK_OVERDUE')[0]).toMatch(
    /: the memory store is failing, and the work for "mailer" is still running .*\. It may be waiting for that server\./,
  )
})

it('work that is overdue while the store works is told to return when its signal aborts', async () => {
  const task = node.leases.elect('mailer', () => new Promise(() => {}))
  await cluster.advance(100)

  void task.stop().catch(() => {})
  await cluster.advance(11_000) // past the default drainMs

  expect(printed).toEqual([expect.stringMatching(/OVERDUE: the work for "mailer" .*\. Make it return when its signal/)])
})

it.each([
  ['directly', (error: Error) => error],
  ['as a cause', (cause: Error) => new Error('flush failed', { cause })],
])('a stale write that a former partition owner throws %s is not logged as a fault to fix', async (_, wrap) => {
  const orders = node.leases.partition('orders', { count: 1 }, async (lease) => {
    await untilAborted(lease)
    throw wrap(new StaleTokenError('orders#0', 7, 9))
  })
  await cluster.advance(30_000)

  await cluster.advanceUntilSettled(orders.stop())

  expect(printed).toEqual([
    expect.stringMatching(/has admitted token 9\. This is expected if another process has taken over\.$/),
  ])
})

it('an election restarts its work after an error whose `cause` getter throws', async () => {
  const error = Object.defineProperty(new Error('no address'), 'cause', {
    get() {
      throw new Error('unreadable cause')
    },
  })
  const work = vi.fn(() => Promise.reject(error))

  node.leases.elect('mailer', work)
  await cluster.advance(30_000)

  expect(work.mock.calls.length).toBeGreaterThan(1)
  expect(printed[0]).toContain('the work for "mailer" failed: no address')
})
