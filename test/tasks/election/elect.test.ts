// `leases.elect` in virtual time.
import { beforeEach, expect, it, onTestFinished, vi } from 'vitest'
import { ClosedError, DrainTimeoutError, noRetry, StoreError } from '../../../src/index.js'
import { isLeaderClaim } from '../../../src/protocol/claims.js'
import { memoryStore } from '../../../src/stores/memory/index.js'
import { captureWarnings } from '../../core/capture-warnings.js'
import { Cluster, untilAborted } from '../cluster.js'

let cluster: Cluster
beforeEach(() => {
  cluster = new Cluster()
})

/** A candidate whose function needs `windDownMs` to return after its signal has aborted. */
async function candidate(windDownMs = 0, node = cluster.start()) {
  const task = node.leases.elect('mailer', async (lease) => {
    await untilAborted(lease)
    await node.process.wait(windDownMs)
  })
  await cluster.advance(100)
  return { ...node, task }
}

it.each(['stop', 'close'])('after %s, the next candidate leads within three round trips of the return', async (how) => {
  const [first, second] = [await candidate(3_300), await candidate()]
  await cluster.advance(100_000)
  expect([first.task.lease?.held, second.task.lease]).toEqual([true, undefined])
  const stopped = how === 'stop' ? first.task.stop() : first.leases.close()
  const tookMs = await cluster.advanceUntil(() => second.task.lease)
  expect(tookMs).toBeGreaterThan(3_300)
  expect(tookMs).toBeLessThan(3_306)
  await cluster.advanceUntilSettled(stopped)
  expect(first.process.keepsAlive).toBe(false)
  expect(cluster.events('work-failed')).toEqual([])
})

it('closing a waiting candidate is silent, and a closed client starts no election', async () => {
  const [, second] = [await candidate(), await candidate()]
  await cluster.advanceUntilSettled(second.leases.close())
  expect(second.process.keepsAlive).toBe(false)
  expect(cluster.events('work-failed')).toEqual([])
  expect(() => second.leases.elect('mailer', untilAborted)).toThrow(ClosedError)
})

it('a close that is refused for its options leaves the leader running', async () => {
  const { leases, task } = await candidate()
  await expect(leases.close({ drainMs: -1 })).rejects.toThrow('drainMs')
  expect(task.lease?.signal.aborted).toBe(false)
})

it('a crashed leader is replaced after one ttl, also if the client has noRetry and waitMs 0', async () => {
  const first = await candidate()
  const second = await candidate(0, cluster.start({ retry: noRetry, waitMs: 0 }))
  first.process.crash()
  await cluster.advanceUntil(() => second.task.lease)
  expect(cluster.time.nowMs).toBeCloseTo(30_000, -2)
  expect(cluster.events('work-failed')).toEqual([])
})

it('a frozen leader stops when it wakes up, and becomes a candidate again', async () => {
  const [first, second] = [await candidate(), await candidate()]
  first.process.pause()
  await cluster.advanceUntil(() => second.task.lease)
  first.process.resume()
  await cluster.advanceUntil(() => first.task.lease === undefined, 1)
  await cluster.advanceUntilSettled(second.task.stop())
  await cluster.advanceUntil(() => first.task.lease?.held, 1_100)
})

it('a leader that is cut off stops before the next one starts, and reports the outage once a minute', async () => {
  const [first, second] = [await candidate(), await candidate()]
  first.network.always('any', { dropBefore: 'error' })
  await cluster.advanceUntil(() => second.task.lease)
  expect(first.task.lease).toBeUndefined()
  await cluster.advance(90_000)
  expect(cluster.events('work-failed').map(({ cause }) => cause instanceof StoreError)).toEqual([true, true])
})

it('a candidate outlasts a permanent store error', async () => {
  const node = cluster.start()
  node.network.always('any', { fail: new StoreError('denied', { outcome: 'none', permanent: true }) })
  const { task } = await candidate(0, node)
  expect(cluster.events('work-failed')).toMatchObject([{ key: 'mailer', cause: { message: 'denied' } }])
  node.network.heal()
  await cluster.advanceUntil(() => task.lease, 1_100)
})

it('the pause after a failure doubles up to a minute, and starts over after a minute of success', async () => {
  const { leases, process } = cluster.start()
  const startedS: number[] = []
  leases.elect('mailer', async () => {
    if (startedS.push(Math.round(cluster.time.nowMs / 1_000)) === 9) await process.wait(60_000)
    throw new Error('broken')
  })
  await cluster.advanceUntil(() => startedS.length === 10, 300_000)
  expect(startedS).toEqual([0, 1, 3, 7, 15, 31, 63, 123, 183, 244])
  expect(cluster.events('work-failed')[2]).toMatchObject({ cause: { message: 'broken' }, retryInMs: 4_000 })
})

it.each([
  ['returned no promise', () => undefined as never],
  ['returned within a second', async () => {}],
])('a function that %s is reported', async (message, work) => {
  cluster.start().leases.elect('mailer', work)
  await cluster.advance(100)
  expect(String(cluster.events('work-failed')[0]?.cause)).toContain(message)
})

it('an only leader that returns leads again after a second, without a failure', async () => {
  const { leases, process } = cluster.start()
  leases.elect('mailer', () => process.wait(2_000))
  expect(await cluster.advanceUntil(() => cluster.events('acquired').length === 2)).toBeCloseTo(3_000, -2)
  expect(cluster.events('work-failed')).toEqual([])
})

it.each([
  ['the reason of its signal', 0, (reason: unknown) => reason],
  ['an error caused by that reason', 0, (cause: unknown) => new Error('cancelled', { cause })],
  ['an AbortError', 0, () => new DOMException('aborted', 'AbortError')],
  ['another error', 1, () => new Error('could not flush')],
])('a stopped leader that throws %s causes %i reports', async (_, reports, errorOf) => {
  const task = cluster.start().leases.elect('mailer', async (lease) => {
    await untilAborted(lease)
    throw errorOf(lease.signal.reason)
  })
  await cluster.advance(100)
  await cluster.advanceUntilSettled(task[Symbol.asyncDispose]())
  expect(cluster.events('work-failed')).toHaveLength(reports)
})

it('without a listener, a failure is printed as a warning', async () => {
  const warn = vi.spyOn(process, 'emitWarning').mockImplementation(() => {})
  onTestFinished(() => warn.mockRestore())
  cluster.start({ onEvent: undefined }).leases.elect('mailer', () => Promise.reject(new Error('broken')))
  await cluster.advance(100)
  expect(warn.mock.calls.map(([message]) => message)).toEqual([
    expect.stringMatching(/^the work for "mailer" failed: broken\. /),
  ])
})

it('a leader that ignores its signal is reported as overdue, and keeps others out until it returns', async () => {
  const [first, second] = [await candidate(70_000), await candidate()]
  await expect(cluster.advanceUntilSettled(first.task.stop())).rejects.toThrow(DrainTimeoutError)
  expect(await cluster.advanceUntil(() => second.task.lease)).toBeCloseTo(60_000, -2)
  expect(cluster.events('work-overdue')).toMatchObject([{ key: 'mailer', overdueMs: expect.closeTo(10_000) }])
})

it('a revoked leader finishes its step before the next one starts', async () => {
  const [first, second] = [await candidate(2_000), await candidate()]
  await cluster.advanceUntilSettled(second.leases.revoke('mailer'))
  await cluster.advanceUntil(() => second.task.lease, 18_000)
  expect(first.task.lease).toBeUndefined()
})

it('an idle candidate sends one request a second', async () => {
  const [, { network }] = [await candidate(), await candidate()]
  await cluster.advance(100_000)
  expect(network.calls.length).toBeCloseTo(100, -1)
})

it.each([
  ['key', ['', untilAborted]],
  ['work', ['mailer']],
  ['work', ['mailer', {}]],
  ['ttlMs', ['mailer', { ttlMs: -1 }, untilAborted]],
  ['limit', ['mailer', { limit: 2 }, untilAborted]],
])('elect throws at once for a wrong %s', (option, args) => {
  const { leases } = cluster.start()
  expect(() => Reflect.apply(leases.elect, leases, args)).toThrow(expect.objectContaining({ option }))
})

it('with maxHoldMs, a hung leader is reported, and its process leads again', async () => {
  let terms = 0
  const { leases, process } = cluster.start()
  leases.elect('mailer', { maxHoldMs: 60_000 }, () => new Promise(() => terms++))
  await cluster.advance(55_000)
  expect(process.keepsAlive).toBe(true)
  expect(await cluster.advanceUntil(() => terms === 2)).toBeCloseTo(6_000, -2)
  expect(cluster.events('lost')).toMatchObject([{ reason: 'maxHold' }])
  expect(cluster.events('work-overdue')).toHaveLength(1)
})

it('a hung leader that has lost its lease does not keep a closed process alive until maxHoldMs', async () => {
  const { leases, process } = cluster.start()
  leases.elect('mailer', { maxHoldMs: 3_600_000 }, () => new Promise(() => {}))
  await cluster.advance(100)
  await cluster.store.withdraw('mailer', (await cluster.store.inspect('mailer'))?.claim ?? '')
  await cluster.advance(60_000)
  await cluster.advanceUntilSettled(leases.close())
  expect(process.keepsAlive).toBe(false)
})

it('a leader that gets its lease from another candidate of its client is marked as a leader too', async () => {
  cluster.store = memoryStore({ clock: cluster.clock, localHandover: true })
  const node = cluster.start()
  const claims: string[] = []
  const candidates = [1, 2, 3].map(() =>
    node.leases.elect('mailer', async (lease) => {
      claims.push(lease.grant.claim)
      await node.process.wait(10)
    }),
  )
  await cluster.advanceUntil(() => claims.length >= 6)
  expect(claims.filter((claim) => !isLeaderClaim(claim))).toEqual([])
  await cluster.advanceUntilSettled(Promise.all(candidates.map((task) => task.stop())))
})

it('a candidate leads again after an error whose stack is an array', async () => {
  const printed = captureWarnings()
  const work = vi.fn(() => Promise.reject(Object.assign(new Error('broken'), { stack: ['frame'] })))
  cluster.start({ onEvent: undefined }).leases.elect('mailer', work)
  await cluster.advanceUntil(() => work.mock.calls.length === 2)
  expect(printed).toEqual([expect.stringContaining('failed: broken')])
})
