// @module-tag isolated
// `leases.elect` in virtual time: failover, shutdown, backoff after failures, and hung leaders. A round trip to the
// store takes 2 ms, and a waiting candidate polls once a second. By default, the TTL is 30 s and `drainMs` is 10 s.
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

/** The first candidate of a test becomes the leader. Its work returns `windDownMs` after its signal has aborted. */
async function startCandidate({ windDownMs = 0, node = cluster.start() } = {}) {
  const task = node.leases.elect('mailer', async (lease) => {
    await untilAborted(lease)
    await node.process.wait(windDownMs)
  })
  await cluster.advance(100)
  return { ...node, task }
}

it.each(['stop', 'close'])(
  "after %s, the next candidate leads within three round trips of the end of the leader's work",
  async (method) => {
    const leader = await startCandidate({ windDownMs: 3_300 })
    const standby = await startCandidate()
    await cluster.advance(100_000)
    expect(leader.task.lease?.held).toBe(true)
    expect(standby.task.lease).toBeUndefined()

    const stopped = method === 'stop' ? leader.task.stop() : leader.leases.close()
    const takeoverMs = await cluster.advanceUntil(() => standby.task.lease)
    expect(takeoverMs).toBeGreaterThan(3_300)
    expect(takeoverMs).toBeLessThan(3_306)

    await cluster.advanceUntilSettled(stopped)
    expect(leader.process.keepsAlive).toBe(false)
    expect(cluster.events('work-failed')).toEqual([])
  },
)

it('closing a waiting candidate reports no failure, and elect then throws ClosedError', async () => {
  await startCandidate()
  const standby = await startCandidate()

  await cluster.advanceUntilSettled(standby.leases.close())

  expect(standby.process.keepsAlive).toBe(false)
  expect(cluster.events('work-failed')).toEqual([])
  expect(() => standby.leases.elect('mailer', untilAborted)).toThrow(ClosedError)
})

it('close with an invalid option rejects, and leaves the leader running', async () => {
  const { leases, task } = await startCandidate()

  await expect(leases.close({ drainMs: -1 })).rejects.toThrow('drainMs')

  expect(task.lease?.signal.aborted).toBe(false)
})

it("a crashed leader is replaced after one TTL, even if the standby's client has noRetry and waitMs: 0", async () => {
  const leader = await startCandidate()
  const standby = await startCandidate({ node: cluster.start({ retry: noRetry, waitMs: 0 }) })

  leader.process.crash()
  await cluster.advanceUntil(() => standby.task.lease)

  expect(cluster.time.nowMs).toBeCloseTo(30_000, -2)
  expect(cluster.events('work-failed')).toEqual([])
})

it('a frozen leader that was replaced stops as soon as it resumes, and becomes a candidate again', async () => {
  const leader = await startCandidate()
  const standby = await startCandidate()
  leader.process.pause()
  await cluster.advanceUntil(() => standby.task.lease)

  leader.process.resume()
  await cluster.advanceUntil(() => leader.task.lease === undefined, 1)

  // After a term, a candidate pauses for a second before it competes again.
  await cluster.advanceUntilSettled(standby.task.stop())
  await cluster.advanceUntil(() => leader.task.lease?.held, 1_100)
})

it('a leader that cannot reach the store stops before the next one starts, and reports it once a minute', async () => {
  const leader = await startCandidate()
  const standby = await startCandidate()

  leader.network.always('any', { dropBefore: 'error' })
  await cluster.advanceUntil(() => standby.task.lease)
  expect(leader.task.lease).toBeUndefined()

  await cluster.advance(90_000)
  expect(cluster.events('work-failed').map(({ cause }) => cause instanceof StoreError)).toEqual([true, true])
})

it('a candidate reports a permanent store error, and leads once the error is fixed', async () => {
  const node = cluster.start()
  node.network.always('any', { fail: new StoreError('denied', { outcome: 'none', permanent: true }) })

  const { task } = await startCandidate({ node })
  expect(cluster.events('work-failed')).toMatchObject([{ key: 'mailer', cause: { message: 'denied' } }])

  node.network.heal()
  await cluster.advanceUntil(() => task.lease, 1_100)
})

it('the backoff after failed work doubles up to a minute, and resets after a term that lasts a minute', async () => {
  const { leases, process } = cluster.start()
  const startSeconds: number[] = []
  leases.elect('mailer', async () => {
    startSeconds.push(Math.round(cluster.time.nowMs / 1_000))
    if (startSeconds.length === 9) await process.wait(60_000)
    throw new Error('broken')
  })

  await cluster.advanceUntil(() => startSeconds.length === 10, 300_000)

  // The ninth term fails at 243 s, and the backoff is one second again.
  expect(startSeconds).toEqual([0, 1, 3, 7, 15, 31, 63, 123, 183, 244])
  expect(cluster.events('work-failed')[2]).toMatchObject({ cause: { message: 'broken' }, retryInMs: 4_000 })
})

it.each([
  ['returned no promise', () => undefined as never],
  ['returned within a second', async () => {}],
])("a leader's function that %s is reported as failed", async (message, work) => {
  cluster.start().leases.elect('mailer', work)
  await cluster.advance(100)

  expect(String(cluster.events('work-failed')[0]?.cause)).toContain(message)
})

it('if the work of the only candidate returns, it leads again a second later, and no failure is reported', async () => {
  const { leases, process } = cluster.start()
  leases.elect('mailer', () => process.wait(2_000))

  const secondTermStartMs = await cluster.advanceUntil(() => cluster.events('acquired').length === 2)

  expect(secondTermStartMs).toBeCloseTo(3_000, -2)
  expect(cluster.events('work-failed')).toEqual([])
})

it.each([
  ['the reason of its signal', 0, (reason: unknown) => reason],
  ['an error caused by that reason', 0, (cause: unknown) => new Error('cancelled', { cause })],
  ['an AbortError', 0, () => new DOMException('aborted', 'AbortError')],
  ['an unrelated error', 1, () => new Error('could not flush')],
])('a stopped leader that throws %s causes %i work-failed events', async (_, eventCount, makeError) => {
  const task = cluster.start().leases.elect('mailer', async (lease) => {
    await untilAborted(lease)
    throw makeError(lease.signal.reason)
  })
  await cluster.advance(100)

  await cluster.advanceUntilSettled(task[Symbol.asyncDispose]())

  expect(cluster.events('work-failed')).toHaveLength(eventCount)
})

it("a leader's failure is printed as a warning", async () => {
  const emitWarning = vi.spyOn(process, 'emitWarning').mockImplementation(() => {})
  onTestFinished(() => emitWarning.mockRestore())

  cluster.start().leases.elect('mailer', () => Promise.reject(new Error('broken')))
  await cluster.advance(100)

  expect(emitWarning.mock.calls.map(([message]) => message)).toEqual([
    expect.stringMatching(/^the work for "mailer" failed: broken\. /),
  ])
})

it('a leader that ignores its signal is reported as overdue, and keeps the lease until its work returns', async () => {
  const leader = await startCandidate({ windDownMs: 70_000 })
  const standby = await startCandidate()

  // `stop` gives up after 10 s, when the work still has 60 s to go.
  await expect(cluster.advanceUntilSettled(leader.task.stop())).rejects.toThrow(DrainTimeoutError)

  expect(await cluster.advanceUntil(() => standby.task.lease)).toBeCloseTo(60_000, -2)
  expect(cluster.events('work-overdue')).toMatchObject([{ key: 'mailer', overdueMs: expect.closeTo(10_000) }])
})

it('the work of a revoked leader returns before the next leader starts', async () => {
  const leader = await startCandidate({ windDownMs: 2_000 })
  const standby = await startCandidate()

  await cluster.advanceUntilSettled(standby.leases.revoke('mailer'))
  // The leader learns of the revoke when it renews, after half of its TTL, and then needs 2 s to stop.
  await cluster.advanceUntil(() => standby.task.lease, 18_000)

  expect(leader.task.lease).toBeUndefined()
})

it('a waiting candidate sends one request a second', async () => {
  await startCandidate()
  const standby = await startCandidate()

  await cluster.advance(100_000)

  expect(standby.network.calls.length).toBeCloseTo(100, -1)
})

it.each([
  ['key', ['', untilAborted]],
  ['work', ['mailer']],
  ['work', ['mailer', {}]],
  ['ttlMs', ['mailer', { ttlMs: -1 }, untilAborted]],
  ['limit', ['mailer', { limit: 2 }, untilAborted]],
])('elect throws synchronously for an invalid %s', (option, args) => {
  const { leases } = cluster.start()

  expect(() => Reflect.apply(leases.elect, leases, args)).toThrow(expect.objectContaining({ option }))
})

it('with maxHoldMs, a hung leader is reported, and its process leads again', async () => {
  let termCount = 0
  const { leases, process } = cluster.start()
  // The promise never settles.
  leases.elect('mailer', { maxHoldMs: 60_000 }, () => new Promise(() => termCount++))

  // The signal aborts at 50 s. The process must not exit while it waits for the hung work.
  await cluster.advance(55_000)
  expect(process.keepsAlive).toBe(true)

  // The lease ends at 60 s, and the next term starts a second later.
  expect(await cluster.advanceUntil(() => termCount === 2)).toBeCloseTo(6_000, -2)
  expect(cluster.events('lost')).toMatchObject([{ reason: 'maxHold' }])
  expect(cluster.events('work-overdue')).toHaveLength(1)
})

it('a hung leader that has lost its lease does not keep a closed process alive until maxHoldMs', async () => {
  const { leases, process } = cluster.start()
  leases.elect('mailer', { maxHoldMs: 3_600_000 }, () => new Promise(() => {}))
  await cluster.advance(100)

  // Frees the key in the store, so that the leader's next renewal fails.
  await cluster.store.withdraw('mailer', (await cluster.store.inspect('mailer'))?.claim ?? '')
  await cluster.advance(60_000)
  await cluster.advanceUntilSettled(leases.close())

  expect(process.keepsAlive).toBe(false)
})

it('a leader that gets its lease by local handover from another candidate also has a leader claim', async () => {
  cluster.store = memoryStore({ clock: cluster.clock, localHandover: true })
  const node = cluster.start()
  const claims: string[] = []
  const candidates = [1, 2, 3].map(() =>
    node.leases.elect('mailer', async (lease) => {
      claims.push(lease.grant.claim)
      await node.process.wait(10) // Only a briefly held lease is handed over locally.
    }),
  )

  await cluster.advanceUntil(() => claims.length >= 6)

  expect(claims.filter((claim) => !isLeaderClaim(claim))).toEqual([])
  await cluster.advanceUntilSettled(Promise.all(candidates.map((task) => task.stop())))
})

it('a candidate prints a warning and leads again after an error whose stack is an array', async () => {
  const warnings = captureWarnings()
  const work = vi.fn(() => Promise.reject(Object.assign(new Error('broken'), { stack: ['frame'] })))

  cluster.start().leases.elect('mailer', work)
  await cluster.advanceUntil(() => work.mock.calls.length === 2)

  expect(warnings).toEqual([expect.stringContaining('failed: broken')])
})
