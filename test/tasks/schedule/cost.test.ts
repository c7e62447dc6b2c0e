// What schedules cost the store and the event loop, and the delays that this saving allows. In virtual time.
import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import { beforeEach, expect, it } from 'vitest'
import { createLeases, fixed, type LeaseStore, type ScheduleOptions, type systemClock } from '../../../src/index.js'
import { memoryStore } from '../../../src/stores/memory/index.js'
import { VirtualClock } from '../../../src/testing/index.js'
import { type Node, untilAborted } from '../cluster.js'
import { HOUR, MINUTE, ObservedCluster, SECOND, sleepOn } from '../health/observed-cluster.js'

let world: ObservedCluster
let runners: Node[]
/** Each call to the store. */
let calls: { operation: string; key: string; atMs: number }[]

beforeEach(() => {
  world = new ObservedCluster()
  runners = []
  calls = []
})

/** A process whose job runs every hour, for ten minutes. */
function worker(options: ScheduleOptions = {}, name = 'job'): Node {
  const node = world.start()
  node.leases.schedule(name, HOUR, options, (run) => {
    runners.push(node)
    return Promise.race([sleepOn(node, 10 * MINUTE), untilAborted(run)])
  })
  return node
}

function logCalls({ network }: Node): void {
  const { inspect, acquire } = network
  const log = (operation: string, key: string) => calls.push({ operation, key, atMs: world.time.nowMs })
  network.inspect = (key, call) => {
    log('inspect', key)
    return inspect(key, call)
  }
  network.acquire = (request, call) => {
    log('acquire', request.key)
    return acquire(request, call)
  }
}

/** Returns the process that has lost the run of 01:00, a minute after its start. */
async function loser(options: ScheduleOptions = {}): Promise<Node> {
  const nodes = [worker(options), worker(options)]
  await world.advanceTo(HOUR + MINUTE)
  return nodes.find((node) => node !== runners[0]) as Node
}

async function leaseCallsDuring(ms: number, node: Node): Promise<string[]> {
  logCalls(node)
  await world.advance(ms)
  return calls.filter(({ key }) => key === 'job').map(({ operation }) => operation)
}

it('a process that has lost a run reads the lease only when it could expire, and never tries to acquire it', async () => {
  const operations = await leaseCallsDuring(5 * MINUTE, await loser())
  expect(new Set(operations)).toEqual(new Set(['inspect']))
  expect(operations.length).toBeLessThanOrEqual(20)
})

it('a process that has lost a run reads a lease with a long TTL every 30 seconds', async () => {
  expect(await leaseCallsDuring(5 * MINUTE, await loser({ ttlMs: HOUR }))).toHaveLength(10)
})

it.each([{ restartInterrupted: true }, { retryFailed: fixed({ delayMs: SECOND }), restartInterrupted: false }])(
  'with %o, a process that has lost a run reads the lease every five seconds',
  async (options) => {
    expect(await leaseCallsDuring(MINUTE, await loser(options))).toEqual(Array(12).fill('inspect'))
  },
)

it('on a store without a clock, a process that has lost a run keeps trying to acquire the lease', async () => {
  world.store = { ...world.store, capabilities: { ...world.store.capabilities, clock: 'observed' } }
  expect(await leaseCallsDuring(MINUTE, await loser())).toEqual(Array(12).fill('acquire'))
})

it('a request that a process already knows starts within five seconds after the shutdown of the running process', async () => {
  await loser()
  await world.operate('runNow')
  await world.advance(30 * SECOND)
  await world.advanceUntilSettled((runners[0] as Node).leases.close())
  expect(await world.advanceUntil(() => runners.length === 2)).toBeLessThan(5.1 * SECOND)
})

it('a known request starts within seconds after the run, although minHoldMs keeps the lease of a process that has died', async () => {
  await loser({ minHoldMs: 30 * MINUTE })
  await world.operate('runNow')
  await world.advanceTo(HOUR + 10 * MINUTE + 100)
  runners[0]?.process.crash()
  expect(await world.advanceUntil(() => runners.length === 2)).toBeLessThan(11 * SECOND)
})

it('a time that came due during a manual run starts within five seconds after the shutdown of that run', async () => {
  for (let count = 0; count < 2; count++) worker({ ttlMs: HOUR })
  await world.advanceTo(55 * MINUTE)
  await world.operate('runNow')
  await world.advanceTo(HOUR + SECOND)
  await world.advanceUntilSettled((runners[0] as Node).leases.close())
  expect(await world.advanceUntil(() => runners.length === 2)).toBeLessThan(5.1 * SECOND)
})

const MOMENTS = [1, 9, 17, 26, 44].map((seconds) => seconds * SECOND)

it.each(MOMENTS)(
  'a request made %i ms later, just before the running process stops, starts within 25 seconds',
  async (ms) => {
    await loser({ ttlMs: HOUR })
    await world.advance(ms)
    await world.operate('runNow')
    await world.advanceUntilSettled((runners[0] as Node).leases.close())
    expect(await world.advanceUntil(() => runners.length === 2)).toBeLessThan(25.1 * SECOND)
  },
)

it.each(MOMENTS)(
  'after a forced revoke %i ms later, the crash of the running process is reported within 30 seconds',
  async (ms) => {
    await loser({ ttlMs: HOUR })
    await world.advance(ms)
    runners[0]?.process.crash()
    await world.advanceUntilSettled(world.observer.leases.revoke('job', { force: true }))
    expect(await world.advanceUntil(() => world.events('run-interrupted').length === 1)).toBeLessThan(30.1 * SECOND)
  },
)

it('schedules that were started milliseconds apart poll in at most two groups, within 25 seconds', async () => {
  const node = world.start()
  for (let number = 0; number < 10; number++, await world.advance(20))
    node.leases.schedule(`job-${number}`, HOUR, () => {})
  await world.advanceTo(SECOND)
  logCalls(node)
  await world.advanceTo(40 * SECOND)
  const times = calls.filter(({ key }) => key.endsWith('#ctrl')).map(({ atMs }) => Math.round(atMs))
  expect([times.length, new Set(times).size <= 2]).toEqual([10, true])
  for (const [number, atMs] of times.entries()) expect(atMs).toBeLessThanOrEqual(25 * SECOND + 20 * number + 1)
})

it('schedules that are due together start ten in each turn of the event loop', async () => {
  const clock = new VirtualClock({ wallMs: 0 })
  const startsInTurn: number[] = []
  const setTimer: typeof systemClock.setTimer = (ms, fire) =>
    clock.setTimer(ms, () => {
      startsInTurn.push(0)
      fire()
    })
  const counting = { monoMs: () => clock.monoMs(), wallMs: () => clock.wallMs(), setTimer }
  const leases = createLeases({ store: memoryStore({ clock }), clock: counting })
  for (let number = 0; number < 35; number++)
    leases.schedule(`job-${number}`, MINUTE, () => void startsInTurn.push((startsInTurn.pop() ?? 0) + 1))
  await clock.advance(2 * MINUTE + SECOND)
  expect(startsInTurn.filter(Boolean)).toEqual([10, 10, 10, 5, 10, 10, 10, 5])
  await clock.advanceUntil(leases.close())
})

it('an idle schedule keeps no past runs in memory, and the store still has them', async () => {
  const clock = new VirtualClock({ wallMs: 0 })
  const shared = memoryStore({ clock })
  const read: WeakRef<object>[] = []
  // The store gets and returns copies, as over a network.
  const store: LeaseStore = {
    ...shared,
    acquire: (request, call) => shared.acquire(structuredClone(request), call),
    async inspect(key, call) {
      const record = structuredClone(await shared.inspect(key, call))
      for (const run of Object(record?.meta).past?.runs ?? []) read.push(new WeakRef(run))
      return record
    },
  }
  const leases = createLeases({ store, clock })
  leases.schedule('job', MINUTE, () => {})
  await clock.advance(4.5 * MINUTE)
  await new Promise(setImmediate)
  setFlagsFromString('--expose-gc')
  runInNewContext('gc')()
  expect([read.length > 0, read.filter((run) => run.deref() !== undefined)]).toEqual([true, []])
  expect((await clock.advanceUntil(leases.inspect('job'))).scheduleDetails?.runs).toHaveLength(4)
  await clock.advanceUntil(leases.close())
})
