// @module-tag isolated
// Schedules must put little load on the store, the event loop and memory. These tests limit that load, and also the
// delays that infrequent polling causes. They run in virtual time.
//
// While one process executes a run, the others are on standby and poll its lease. They do so when the lease could
// expire, but at least every 30 s, or every 5 s if they may have to start a run right afterwards. Every process also
// polls for an operator's requests every 25 s.
import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import { beforeEach, expect, it } from 'vitest'
import { createLeases, fixed, type LeaseStore, type ScheduleOptions, type systemClock } from '../../../src/index.js'
import { memoryStore } from '../../../src/stores/memory/index.js'
import { VirtualClock } from '../../../src/testing/index.js'
import { type Node, untilAborted } from '../cluster.js'
import { HOUR, MINUTE, ObservedCluster, SECOND, sleepOn } from '../health/observed-cluster.js'

let cluster: ObservedCluster
/** The process that started each run, in order. */
let runners: Node[]
/** The calls that `recordStoreCalls` has seen. */
let storeCalls: { operation: string; key: string; atMs: number }[]

beforeEach(() => {
  cluster = new ObservedCluster()
  runners = []
  storeCalls = []
})

/** Starts a process whose job runs every hour, for ten minutes. */
function startWorker(options: ScheduleOptions = {}, name = 'job'): Node {
  const node = cluster.start()
  node.leases.schedule(name, HOUR, options, (run) => {
    runners.push(node)
    return Promise.race([sleepOn(node, 10 * MINUTE), untilAborted(run)])
  })
  return node
}

function recordStoreCalls({ network }: Node): void {
  const { inspect, acquire } = network
  const record = (operation: string, key: string) => storeCalls.push({ operation, key, atMs: cluster.time.nowMs })
  network.inspect = (key, call) => {
    record('inspect', key)
    return inspect(key, call)
  }
  network.acquire = (request, call) => {
    record('acquire', request.key)
    return acquire(request, call)
  }
}

/** Starts two workers, and advances to a minute into the run of 01:00. Returns the one that did not get the run. */
async function startRunWithStandby(options: ScheduleOptions = {}): Promise<Node> {
  const workers = [startWorker(options), startWorker(options)]
  await cluster.advanceTo(HOUR + MINUTE)
  return workers.find((node) => node !== runners[0]) as Node
}

/** Advances by `ms`, and returns the operations that the process has performed on the job's lease meanwhile. */
async function leaseOperationsDuring(ms: number, node: Node): Promise<string[]> {
  recordStoreCalls(node)
  await cluster.advance(ms)
  return storeCalls.filter(({ key }) => key === 'job').map(({ operation }) => operation)
}

it("a standby reads the run's lease only when it could expire, and never tries to acquire it", async () => {
  const standby = await startRunWithStandby()

  const operations = await leaseOperationsDuring(5 * MINUTE, standby)

  expect(new Set(operations)).toEqual(new Set(['inspect']))
  expect(operations.length).toBeLessThanOrEqual(20) // a lease that is being renewed has at least 15 s left
})

it("a standby reads the run's lease every 30 seconds if the TTL is long", async () => {
  const standby = await startRunWithStandby({ ttlMs: HOUR })

  expect(await leaseOperationsDuring(5 * MINUTE, standby)).toHaveLength(10)
})

it.each([{ restartInterrupted: true }, { retryFailed: fixed({ delayMs: SECOND }), restartInterrupted: false }])(
  "with %o, a standby reads the run's lease every five seconds",
  async (options) => {
    const standby = await startRunWithStandby(options)

    expect(await leaseOperationsDuring(MINUTE, standby)).toEqual(Array(12).fill('inspect'))
  },
)

// On such a store, a dead holder's lease expires only for a process that keeps trying to acquire it.
it("on a store without a clock, a standby tries to acquire the run's lease every five seconds", async () => {
  cluster.store = { ...cluster.store, capabilities: { ...cluster.store.capabilities, clock: 'observed' } }
  const standby = await startRunWithStandby()

  expect(await leaseOperationsDuring(MINUTE, standby)).toEqual(Array(12).fill('acquire'))
})

it('a standby that has seen a runNow request starts it within five seconds after the running process shuts down', async () => {
  await startRunWithStandby()
  await cluster.operate('runNow')
  await cluster.advance(30 * SECOND) // until the standby has polled for requests

  await cluster.advanceUntilSettled((runners[0] as Node).leases.close())

  expect(await cluster.advanceUntil(() => runners.length === 2)).toBeLessThan(5.1 * SECOND)
})

it('a runNow request starts within 11 seconds after a run, although minHoldMs keeps the lease of its dead process', async () => {
  await startRunWithStandby({ minHoldMs: 30 * MINUTE })
  await cluster.operate('runNow')

  await cluster.advanceTo(HOUR + 10 * MINUTE + 100) // just after the run has ended
  runners[0]?.process.crash()

  expect(await cluster.advanceUntil(() => runners.length === 2)).toBeLessThan(11 * SECOND)
})

it('a run that came due during a manual run starts within five seconds after the running process shuts down', async () => {
  for (let count = 0; count < 2; count++) startWorker({ ttlMs: HOUR })
  await cluster.advanceTo(55 * MINUTE)
  await cluster.operate('runNow')
  await cluster.advanceTo(HOUR + SECOND)

  await cluster.advanceUntilSettled((runners[0] as Node).leases.close())

  expect(await cluster.advanceUntil(() => runners.length === 2)).toBeLessThan(5.1 * SECOND)
})

/** These offsets fall at different points between the standby's polls. */
const OFFSETS_MS = [1, 9, 17, 26, 44].map((seconds) => seconds * SECOND)

it.each(OFFSETS_MS)(
  'a runNow request made just before the running process shuts down starts within 25 seconds (offset: %i ms)',
  async (offsetMs) => {
    await startRunWithStandby({ ttlMs: HOUR })
    await cluster.advance(offsetMs)

    await cluster.operate('runNow')
    await cluster.advanceUntilSettled((runners[0] as Node).leases.close())

    expect(await cluster.advanceUntil(() => runners.length === 2)).toBeLessThan(25.1 * SECOND)
  },
)

it.each(OFFSETS_MS)(
  'a standby reports a crashed run within 30 seconds after a forced revoke of its lease (offset: %i ms)',
  async (offsetMs) => {
    await startRunWithStandby({ ttlMs: HOUR })
    await cluster.advance(offsetMs)

    runners[0]?.process.crash()
    await cluster.advanceUntilSettled(cluster.observer.leases.revoke('job', { force: true }))

    const reportedAfterMs = await cluster.advanceUntil(() => cluster.events('run-interrupted').length === 1)
    expect(reportedAfterMs).toBeLessThan(30.1 * SECOND)
  },
)

it('ten schedules that start 20 ms apart poll in at most two batches, each within 25 seconds of its start', async () => {
  const node = cluster.start()
  for (let index = 0; index < 10; index++) {
    node.leases.schedule(`job-${index}`, HOUR, () => {})
    await cluster.advance(20)
  }
  await cluster.advanceTo(SECOND)

  recordStoreCalls(node)
  await cluster.advanceTo(40 * SECOND)

  const pollTimesMs = storeCalls.filter(({ key }) => key.endsWith('#ctrl')).map(({ atMs }) => Math.round(atMs))
  expect(pollTimesMs).toHaveLength(10)
  expect(new Set(pollTimesMs).size).toBeLessThanOrEqual(2)
  for (const [index, atMs] of pollTimesMs.entries()) expect(atMs).toBeLessThanOrEqual(25 * SECOND + 20 * index + 1)
})

it('schedules that are due together start ten per turn of the event loop', async () => {
  // Each timer that fires counts as a new turn.
  const clock = new VirtualClock({ wallMs: 0 })
  const startsPerTurn: number[] = []
  const setTimer: typeof systemClock.setTimer = (ms, fire) =>
    clock.setTimer(ms, () => {
      startsPerTurn.push(0)
      fire()
    })
  const countStart = () => void startsPerTurn.push((startsPerTurn.pop() ?? 0) + 1)
  const turnCountingClock = { monoMs: () => clock.monoMs(), wallMs: () => clock.wallMs(), setTimer }
  const leases = createLeases({ store: memoryStore({ clock }), clock: turnCountingClock })

  for (let index = 0; index < 35; index++) leases.schedule(`job-${index}`, MINUTE, countStart)
  await clock.advance(2 * MINUTE + SECOND)

  expect(startsPerTurn.filter(Boolean)).toEqual([10, 10, 10, 5, 10, 10, 10, 5])
  await clock.advanceUntil(leases.close())
})

it('an idle schedule keeps no past runs in memory, and the store still has them', async () => {
  const clock = new VirtualClock({ wallMs: 0 })
  const backingStore = memoryStore({ clock })
  const pastRunRefs: WeakRef<object>[] = []
  // The store receives and returns copies, as over a network. So only the client can keep a returned run alive.
  const store: LeaseStore = {
    ...backingStore,
    acquire: (request, call) => backingStore.acquire(structuredClone(request), call),
    async inspect(key, call) {
      const record = structuredClone(await backingStore.inspect(key, call))
      for (const run of Object(record?.meta).past?.runs ?? []) pastRunRefs.push(new WeakRef(run))
      return record
    },
  }
  const leases = createLeases({ store, clock })
  leases.schedule('job', MINUTE, () => {})
  await clock.advance(4.5 * MINUTE)

  // A new WeakRef keeps its target alive until the current task ends, so yield before collecting garbage.
  await new Promise(setImmediate)
  setFlagsFromString('--expose-gc')
  runInNewContext('gc')()

  expect(pastRunRefs.length).toBeGreaterThan(0)
  expect(pastRunRefs.filter((ref) => ref.deref() !== undefined)).toEqual([])
  expect((await clock.advanceUntil(leases.inspect('job'))).scheduleDetails?.runs).toHaveLength(4)
  await clock.advanceUntil(leases.close())
})
