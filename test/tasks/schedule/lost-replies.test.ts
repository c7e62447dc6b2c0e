// Each action of an operator happens once, whichever of its replies is lost. In virtual time.
import { describe, expect, it } from 'vitest'
import { createLeases, type OperatorClient, StoreError } from '../../../src/index.js'
import type { Fault } from '../../../src/testing/index.js'
import { MIDNIGHT, untilAborted } from '../cluster.js'
import { DAY, MINUTE, ObservedCluster, SECOND } from '../health/observed-cluster.js'

const PAST = new Date(MIDNIGHT - DAY)

class Scene extends ObservedCluster {
  readonly node = this.start()
  readonly worker = this.node.leases as OperatorClient
  runs = 0
  fails = false
  readonly job = this.worker.schedule('job', DAY, () => {
    this.runs++
    if (this.fails) throw new Error('broken')
  })

  async runPast(): Promise<void> {
    await this.advanceUntilSettled(this.worker.runNow('job', { scheduledFor: PAST }))
    await this.advance(SECOND)
    this.runs = 0
  }

  /** Makes the worker read its records, as its poll does. There is no pause to end, so nothing is written. */
  poll(): Promise<unknown> {
    return this.worker.resume('job')
  }

  async isPaused(): Promise<boolean> {
    return (await this.advanceUntilSettled(this.worker.inspect('job'))).scheduleDetails?.pausedAt !== undefined
  }
}

interface Case {
  prepare?(scene: Scene): unknown
  act(operator: OperatorClient): Promise<unknown>
  /** What another process does right after the reply was lost. */
  meanwhile?(scene: Scene): Promise<unknown>
  /** `other` is the result of `meanwhile`. */
  check(scene: Scene, result: unknown, other: unknown): unknown
}

/** Plays the case once for each call that the action makes to the store, and loses that call's reply. */
async function loseEachReply(fault: Fault, { prepare, act, meanwhile, check }: Case): Promise<void> {
  for (let lost = 1, calls = 1; lost <= calls; lost++) {
    const scene = new Scene()
    await scene.advance(SECOND)
    await prepare?.(scene)
    let other: Promise<unknown> | undefined
    calls = 0
    const faults = (): Fault => {
      if (++calls !== lost) return {}
      scene.clock.setTimer(1, () => (other = meanwhile?.(scene)))
      return fault
    }
    const { leases, network } = scene.start({ faults })
    const operator = leases as OperatorClient
    let result = await scene.advanceUntilSettled(act(operator).catch((error) => error))
    // An action that has failed in a read has changed nothing, so the operator repeats it.
    if (result instanceof StoreError && network.calls[lost - 1]?.operation === 'inspect')
      result = await scene.advanceUntilSettled(act(operator))
    await scene.advance(MINUTE / 2)
    await check(scene, result, await other)
  }
}

const runNow = (options = {}): Case => ({
  act: (operator) => operator.runNow('job', options),
  meanwhile: (scene) => scene.poll(),
  check: ({ runs }, result) => expect([result, runs]).toEqual([true, 1]),
})

const CASES: Record<string, Case> = {
  'runNow starts one run': runNow(),
  'runNow starts one run for a past time': runNow({ scheduledFor: PAST }),
  'runNow repeats a successful time once': { ...runNow({ scheduledFor: PAST }), prepare: (scene) => scene.runPast() },
  'runNow retries a run once, although it fails again': {
    ...runNow({ retry: true }),
    prepare: (scene) => Object.assign(scene, { fails: true }).runPast(),
  },
  'runNow starts one run beside a pause': {
    ...runNow(),
    meanwhile: ({ worker }) => worker.pause('job'),
  },
  'pause does not undo a later resume': {
    act: (operator) => operator.pause('job'),
    meanwhile: ({ worker }) => worker.resume('job'),
    check: async (scene, _, hasResumed) => expect(await scene.isPaused()).toBe(hasResumed !== true),
  },
  'resume does not undo a later pause': {
    prepare: (scene) => scene.operate('pause'),
    act: (operator) => operator.resume('job'),
    meanwhile: ({ worker }) => worker.pause('job'),
    check: async (scene, _, hasPaused) => expect(await scene.isPaused()).toBe(hasPaused === true),
  },
  'pause keeps a later request': {
    act: (operator) => operator.pause('job'),
    meanwhile: ({ worker }) => worker.runNow('job'),
    check: async (scene, _, other) => expect([await scene.isPaused(), scene.runs]).toEqual([true, other ? 1 : 0]),
  },
  'forget deletes the records, at the latest when it is repeated': {
    prepare: (scene) => scene.advanceUntilSettled(scene.job.stop()),
    act: (operator) => operator.forget('job'),
    async check(scene, result) {
      if (result instanceof StoreError) await scene.operate('forget')
      else expect(result).toBe(true)
      expect(await scene.listKeys()).toEqual([])
    },
  },
  'forget leaves a schedule that is in use': {
    prepare: (scene) => scene.advance(22 * SECOND), // shortly before the worker's poll
    act: (operator) => operator.forget('job').catch((error) => (error.code === 'LEASE_HELD' ? 'in use' : error)),
    meanwhile: (scene) => scene.poll(),
    check: async (scene, result) => expect([result, (await scene.listKeys()).length]).toEqual(['in use', 2]),
  },
  'revoke spares the next holder': {
    async prepare(scene) {
      for (const { leases } of [scene.start(), scene.start()]) leases.elect('mailer', untilAborted)
      await scene.advance(SECOND)
    },
    act: (operator) => operator.revoke('mailer', { force: true }),
    check: (scene) => expect(scene.events('lost')).toHaveLength(1),
  },
}

describe.each<[string, Fault]>([
  ['never arrives', { dropAfter: true }],
  ['is cut off with an error', { dropAfter: 'error' }],
])('if any one reply %s', (_, fault) => {
  it.each(Object.entries(CASES))('%s', (_, each) => loseEachReply(fault, each))
})

it('runNow writes a lost request again, although its time has had a manual run before', async () => {
  const scene = new Scene()
  await scene.runPast()
  const { leases, network } = scene.start()
  network.next('acquire', { dropBefore: true })
  const requested = (leases as OperatorClient).runNow('job', { scheduledFor: PAST })
  await scene.advance(100)
  await scene.operate('pause')
  await scene.advance(MINUTE)
  expect([await requested, scene.runs]).toEqual([true, 1])
})

it('pause writes again if the store has lost the record since the first write', async () => {
  const scene = new Scene()
  await scene.advance(SECOND)
  for (const action of ['pause', 'resume'] as const) await scene.operate(action)
  const { leases, network } = scene.start()
  network.next('acquire', { dropAfter: true })
  const paused = (leases as OperatorClient).pause('job')
  await scene.advance(100)
  await scene.store.revoke('job#ctrl', { force: true })
  expect([await scene.advanceUntilSettled(paused), await scene.isPaused()]).toEqual([true, true])
})

it("runNow returns false if another operator's request for that time is pending while its run starts", async () => {
  const scene = new Scene()
  await scene.advance(SECOND)
  const { leases, network } = scene.start()
  network.next('acquire', { delayBeforeMs: 100 })
  // The worker writes the request, takes the lease, records the start, and is slow to remove the request.
  scene.node.network.next('acquire', {}, {}, {}, { delayBeforeMs: 500 })
  const calls = [leases as OperatorClient, scene.worker].map((each) => each.runNow('job', { scheduledFor: PAST }))
  expect(await scene.advanceUntilSettled(Promise.all(calls))).toEqual([false, true])
})

it('pause works after an earlier resume if its first read misses the record, as on a quorum during a write', async () => {
  const scene = new Scene()
  await scene.advance(SECOND)
  for (const action of ['pause', 'resume'] as const) await scene.operate(action)
  await scene.advance(SECOND)
  let reads = 0
  const inspect = async (key: string) => (key === 'job#ctrl' && ++reads === 1 ? null : scene.store.inspect(key))
  const operator = createLeases({ store: { ...scene.store, inspect }, clock: scene.clock })
  expect([await scene.advanceUntilSettled(operator.pause('job')), await scene.isPaused()]).toEqual([true, true])
})
