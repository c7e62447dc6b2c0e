// An operator's action takes several store calls. It must take effect exactly once, whichever of their replies is lost,
// and must not undo what another process does in the meantime. The tests run in virtual time.
import { describe, expect, it } from 'vitest'
import { type Leases, StoreError } from '../../../src/index.js'
import type { Fault } from '../../../src/testing/index.js'
import { MIDNIGHT, untilAborted } from '../cluster.js'
import { DAY, MINUTE, ObservedCluster, SECOND } from '../health/observed-cluster.js'

const YESTERDAY = new Date(MIDNIGHT - DAY)

/** One worker with a daily job. No scheduled run comes due during a test, so every run is a manual one. */
class DailyJobCluster extends ObservedCluster {
  readonly workerNode = this.start()
  readonly worker = this.workerNode.leases as Leases
  runCount = 0
  shouldFail = false
  readonly job = this.worker.schedule('job', DAY, () => {
    this.runCount++
    if (this.shouldFail) throw new Error('broken')
  })

  /** Puts a run for yesterday into the history, without counting it. */
  async backfillYesterday(): Promise<void> {
    await this.advanceUntilSettled(this.worker.runNow('job', { scheduledFor: YESTERDAY }))
    await this.advance(SECOND)
    this.runCount = 0
  }

  /** Makes the worker read its records, as its poll does. There is no pause to end, so `resume` writes nothing. */
  wakeWorker(): Promise<unknown> {
    return this.worker.resume('job')
  }

  async isPaused(): Promise<boolean> {
    return (await this.advanceUntilSettled(this.worker.inspect('job'))).scheduleDetails?.pausedAt !== undefined
  }
}

interface Scenario {
  prepare?(cluster: DailyJobCluster): unknown
  action(operator: Leases): Promise<unknown>
  /** What another process does right after the reply is lost, before the operator can retry. */
  concurrentAction?(cluster: DailyJobCluster): Promise<unknown>
  /** `result` is the value or the error of `action`, and `concurrentResult` is the value of `concurrentAction`. */
  check(cluster: DailyJobCluster, result: unknown, concurrentResult: unknown): unknown
}

/** Runs the scenario once for each store call that its action makes, and loses the reply to that call. */
async function loseEachReply(fault: Fault, { prepare, action, concurrentAction, check }: Scenario): Promise<void> {
  // The number of calls is not known in advance, so each round counts them for the loop's condition.
  for (let lostCallNumber = 1, callCount = 1; lostCallNumber <= callCount; lostCallNumber++) {
    const cluster = new DailyJobCluster()
    await cluster.advance(SECOND)
    await prepare?.(cluster)

    let concurrentResult: Promise<unknown> | undefined
    callCount = 0
    const faults = (): Fault => {
      if (++callCount !== lostCallNumber) return {}
      cluster.clock.setTimer(1, () => (concurrentResult = concurrentAction?.(cluster)))
      return fault
    }
    const { leases, network } = cluster.start({ faults })
    const operator = leases as Leases

    let result = await cluster.advanceUntilSettled(action(operator).catch((error) => error))
    // An action that has failed in a read has changed nothing, so the operator repeats it.
    if (result instanceof StoreError && network.calls[lostCallNumber - 1]?.operation === 'inspect')
      result = await cluster.advanceUntilSettled(action(operator))
    await cluster.advance(MINUTE / 2)

    await check(cluster, result, await concurrentResult)
  }
}

/** The worker serves the request before the operator retries, so a second request would start a second run. */
const runNowScenario = (options = {}): Scenario => ({
  action: (operator) => operator.runNow('job', options),
  concurrentAction: (cluster) => cluster.wakeWorker(),
  check({ runCount }, result) {
    expect(result).toBe(true)
    expect(runCount).toBe(1)
  },
})

const SCENARIOS: Record<string, Scenario> = {
  'runNow starts one run': runNowScenario(),
  'runNow backfills a past run once': runNowScenario({ scheduledFor: YESTERDAY }),
  'runNow repeats a successful run once': {
    ...runNowScenario({ scheduledFor: YESTERDAY }),
    prepare: (cluster) => cluster.backfillYesterday(),
  },
  'runNow retries a failed run once, although it fails again': {
    ...runNowScenario({ retry: true }),
    prepare: (cluster) => Object.assign(cluster, { shouldFail: true }).backfillYesterday(),
  },
  'runNow starts one run despite a concurrent pause': {
    ...runNowScenario(),
    concurrentAction: ({ worker }) => worker.pause('job'),
  },
  'pause does not undo a later resume': {
    action: (operator) => operator.pause('job'),
    concurrentAction: ({ worker }) => worker.resume('job'),
    check: async (cluster, _, hasResumed) => expect(await cluster.isPaused()).toBe(hasResumed !== true),
  },
  'resume does not undo a later pause': {
    prepare: (cluster) => cluster.operate('pause'),
    action: (operator) => operator.resume('job'),
    concurrentAction: ({ worker }) => worker.pause('job'),
    check: async (cluster, _, hasPaused) => expect(await cluster.isPaused()).toBe(hasPaused === true),
  },
  'pause does not discard a later runNow request': {
    action: (operator) => operator.pause('job'),
    concurrentAction: ({ worker }) => worker.runNow('job'),
    async check(cluster, _, hasRequestedRun) {
      expect(await cluster.isPaused()).toBe(true)
      expect(cluster.runCount).toBe(hasRequestedRun ? 1 : 0)
    },
  },
  'forget deletes the records, at the latest when it is repeated': {
    prepare: (cluster) => cluster.advanceUntilSettled(cluster.job.stop()),
    action: (operator) => operator.forget('job'),
    async check(cluster, result) {
      if (result instanceof StoreError) await cluster.operate('forget')
      else expect(result).toBe(true)
      expect(await cluster.listKeys()).toEqual([])
    },
  },
  'forget keeps the records of a schedule that is in use': {
    prepare: (cluster) => cluster.advance(22 * SECOND), // until shortly before the worker's poll at 25 s
    action: (operator) => operator.forget('job').catch((error) => (error.code === 'LEASE_HELD' ? 'in use' : error)),
    concurrentAction: (cluster) => cluster.wakeWorker(),
    async check(cluster, result) {
      expect(result).toBe('in use')
      expect(await cluster.listKeys()).toHaveLength(2) // the progress record and the control record
    },
  },
  'revoke does not also revoke the next holder': {
    async prepare(cluster) {
      for (const { leases } of [cluster.start(), cluster.start()]) leases.elect('mailer', untilAborted)
      await cluster.advance(SECOND)
    },
    action: (operator) => operator.revoke('mailer', { force: true }),
    check: (cluster) => expect(cluster.events('lost')).toHaveLength(1),
  },
}

describe.each<[string, Fault]>([
  ['never arrives', { dropAfter: true }],
  ['is replaced by a network error', { dropAfter: 'error' }],
])('if any one reply %s', (_, fault) => {
  it.each(Object.entries(SCENARIOS))('%s', (_, scenario) => loseEachReply(fault, scenario))
})

it('runNow writes a lost request again, although an earlier manual run for that time is in the history', async () => {
  const cluster = new DailyJobCluster()
  await cluster.backfillYesterday()

  // The write never reaches the store. A pause then changes the record, so `runNow` must consult the history to see
  // whether its request has been served.
  const { leases, network } = cluster.start()
  network.next('acquire', { dropBefore: true })
  const runNowResult = (leases as Leases).runNow('job', { scheduledFor: YESTERDAY })
  await cluster.advance(100)
  await cluster.operate('pause')
  await cluster.advance(MINUTE)

  expect(await runNowResult).toBe(true)
  expect(cluster.runCount).toBe(1)
})

it('pause writes again if the store has lost the record since the first write', async () => {
  const cluster = new DailyJobCluster()
  await cluster.advance(SECOND)
  for (const action of ['pause', 'resume'] as const) await cluster.operate(action)

  // The write is applied, but its reply is lost. Before the retry, a forced revoke deletes the control record.
  const { leases, network } = cluster.start()
  network.next('acquire', { dropAfter: true })
  const pauseResult = (leases as Leases).pause('job')
  await cluster.advance(100)
  await cluster.store.revoke('job#ctrl', { force: true })

  expect(await cluster.advanceUntilSettled(pauseResult)).toBe(true)
  expect(await cluster.isPaused()).toBe(true)
})

it("runNow returns false if another operator's request for that time is pending while its run starts", async () => {
  const cluster = new DailyJobCluster()
  await cluster.advance(SECOND)

  // Both clients request the same run, but the write of the slow one arrives 100 ms late. By then, the worker has
  // written its request, taken the lease and recorded the start. Its fourth write, which removes the request,
  // is delayed.
  const slowOperator = cluster.start()
  slowOperator.network.next('acquire', { delayBeforeMs: 100 })
  cluster.workerNode.network.next('acquire', {}, {}, {}, { delayBeforeMs: 500 })
  const calls = [slowOperator.leases as Leases, cluster.worker].map((client) =>
    client.runNow('job', { scheduledFor: YESTERDAY }),
  )

  expect(await cluster.advanceUntilSettled(Promise.all(calls))).toEqual([false, true])
})
