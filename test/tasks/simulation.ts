// A seeded simulation of elections, schedules and partitions. For a minute, four processes with different clocks
// freeze, crash, close and lose messages. Then the faults end, and the work has to go on as if there had been none.
import type { createLeases, Lease, LeaseLostError, Partitions } from '../../src/index.js'
import type { Fault } from '../../src/testing/index.js'
import { RandomStream } from '../../src/testing/simulation/random-stream.js'
import { Cluster, MIDNIGHT, type Node } from './cluster.js'

const TTL_MS = 2_000
const EVERY_MS = 4_000
const FAULTS_END_MS = 60_000
const RECOVERED_MS = 76_000
const END_MS = 100_000
/** While one healthy process and the store are up, work is without a holder for this long at most. */
const UNSERVED_MS_MAX = 5 * TTL_MS

class World {
  readonly violations = new Set<string>()
  readonly cluster: Cluster
  readonly draws: RandomStream
  readonly active = new Set<{ name: string; node: Node; lease: Lease }>()
  readonly closed = new Set<Node>()
  readonly #tokens = new Map<string, number>()

  constructor(seed: number, create?: typeof createLeases) {
    this.cluster = new Cluster(create)
    this.draws = new RandomStream(seed)
  }

  get hasFaults(): boolean {
    return this.cluster.time.nowMs < FAULTS_END_MS
  }

  check(holds: unknown, violation: string): void {
    if (!holds) this.violations.add(violation)
  }

  /** Work that lasts `ms` or until its signal aborts, and a moment longer. Work with one name must not overlap. */
  async work(name: string, node: Node, lease: Lease, ms: number): Promise<void> {
    this.check(lease.held, 'work starts without the lease')
    this.check(lease.token >= (this.#tokens.get(lease.key) ?? 0), 'a token falls')
    this.#tokens.set(lease.key, lease.token)
    for (const other of this.active) {
      if (other.name === name && other.node.process.state === 'running')
        this.check(wasLost(other.lease), 'work overlaps')
    }
    const entry = { name, node, lease }
    this.active.add(entry)
    await node.process.wait(ms, lease.signal)
    await node.process.wait(this.draws.integerBetween(0, 150))
    this.check(lease.held || wasLost(lease), 'the lease is released under running work')
    this.active.delete(entry)
  }

  /** Starts a process, and another one whenever it has ended. */
  spawn(program: (node: Node) => void): void {
    const { cluster, draws } = this
    let hasEnded = false
    const disturb = () => {
      if (hasEnded || !this.hasFaults || node.process.state !== 'running') return
      const fault = draws.pickWeighted({ freeze: 3, crash: 1, close: 1 })
      hasEnded = fault !== 'freeze'
      if (fault === 'freeze') node.process.pause()
      else if (fault === 'crash') node.process.crash()
      else {
        this.closed.add(node)
        void node.leases.close().catch(() => this.check(false, 'close fails'))
        cluster.time.after(20_000, () => this.check(!node.process.keepsAlive, 'a closed process stays alive'))
      }
      cluster.time.after(draws.integerBetween(0, 3 * TTL_MS), () =>
        hasEnded ? this.spawn(program) : node.process.resume(),
      )
    }
    const faults = (): Fault => {
      const delays = { delayBeforeMs: draws.integerBetween(1, 10), delayAfterMs: draws.integerBetween(1, 10) }
      if (!this.hasFaults) return delays
      // Faults come around requests, because the short steps between two requests are the dangerous ones.
      if (draws.chance(0.03)) cluster.time.after(draws.integerBetween(0, 25), disturb)
      if (draws.chance(0.9)) return delays
      const lateMs = draws.integerBetween(0, 5 * TTL_MS)
      const choices = [
        { dropBefore: true },
        { dropAfter: true },
        { delayBeforeMs: lateMs },
        { duplicateAfterMs: lateMs },
      ]
      return { ...delays, ...draws.pick(choices) }
    }
    const node = cluster.start({ ttlMs: TTL_MS, aheadMs: draws.pick([0, -10, -20, -3_000]), faults })
    program(node)
  }

  async run(program: (node: Node) => void, processes = 4): Promise<void> {
    for (let i = 0; i < processes; i++) this.spawn(program)
    await this.cluster.advance(END_MS)
  }
}

function wasLost(lease: Lease): boolean {
  try {
    lease.assertHeld()
    return false
  } catch (error) {
    return (error as LeaseLostError).reason !== 'released'
  }
}

async function election(world: World): Promise<void> {
  const leaders = new Set<Node>()
  await world.run((node) =>
    node.leases.elect('mailer', (lease) => {
      if (world.cluster.time.nowMs > RECOVERED_MS) leaders.add(node)
      return world.work('mailer', node, lease, 3_000)
    }),
  )
  world.check(leaders.size === 4, 'a candidate never leads')
}

async function schedule(world: World, restartInterrupted: boolean): Promise<void> {
  const { cluster, draws } = world
  const starts = new Map<number, number>()
  /** Runs that have ended, or that have used up their three starts in the store. */
  const settled = new Set<number>()
  const { store } = cluster
  let replica: ReturnType<typeof store.inspect> | undefined
  cluster.store = {
    ...store,
    // Some reads are out of date, as those of a replica are.
    inspect(key) {
      if (replica === undefined || !world.hasFaults || draws.chance(0.6)) replica = store.inspect(key)
      return replica
    },
    async acquire(request) {
      const answer = await store.acquire(request)
      const { unfinished } = Object(request.meta)
      if (answer.is === 'granted' && unfinished?.starts === 3) settled.add(unfinished.time)
      return answer
    },
  }
  await world.run((node) =>
    node.leases.schedule('report', EVERY_MS, { restartInterrupted }, async (run) => {
      const time = run.scheduledFor.getTime()
      const count = (starts.get(time) ?? 0) + 1
      starts.set(time, count)
      world.check(count <= (restartInterrupted ? 3 : 1), 'a time starts too often')
      world.check(restartInterrupted || time <= node.process.clock.wallMs(), 'a run starts early')
      const workMs = world.hasFaults ? draws.pick([1, 1, 500, 6_000, 6_000]) : 1
      if (workMs > TTL_MS && draws.chance(0.7)) void store.revoke('report')
      await world.work('report', node, run, workMs)
      if (!run.signal.aborted) settled.add(time)
      if (restartInterrupted && run.held && world.closed.has(node)) starts.set(time, count - 1)
    }),
  )
  const endMs = MIDNIGHT + END_MS
  for (let time = MIDNIGHT + RECOVERED_MS; time < endMs; time += EVERY_MS) {
    world.check(starts.get(time) === 1, 'without faults, a time does not start exactly once')
  }
  const isFinished = [...starts.keys()].every((time) => time >= endMs || settled.has(time))
  world.check(isFinished || !restartInterrupted, 'an interrupted run is dropped')
}

async function partitions(world: World): Promise<void> {
  const all = new Map<Node, Partitions>()
  await world.run((node) => {
    const prepared = new Set<Lease>()
    const prepare = (lease: Lease) => world.work(lease.key, node, lease, 50).then(() => prepared.add(lease))
    const mine = node.leases.partition('orders', { count: 8, settleMs: 1_000, prepare })
    all.set(node, mine)
    const call = (id: string) =>
      mine.run(id, (lease) => {
        world.check(prepared.has(lease), 'a call starts before prepare has ended')
        return world.work(id, node, lease, 300)
      })
    const request = () => {
      const id = world.draws.pick(['a', 'b', 'c'])
      if (mine.leaseOf(id) !== undefined) void Promise.allSettled([call(id), call(id)])
      if (world.hasFaults) node.process.clock.setTimer(300, request).keepAlive(false)
    }
    request()
  })
  const shares = [...all]
    .filter(([{ process }]) => process.state === 'running' && process.keepsAlive)
    .map(([, { owned }]) => owned)
  world.check(shares.every(({ length }) => length === 2) && new Set(shares.flat()).size === 8, 'shares stay uneven')
}

/** One process is healthy throughout. The others freeze, crash, close and lose messages. */
async function progress(world: World): Promise<void> {
  const { cluster, draws } = world
  const accounted = new Set<number>()
  const servedMs = new Map<string, number>()
  const serve = async (node: Node, lease: Lease) => {
    while (!lease.signal.aborted) {
      servedMs.set(lease.key, cluster.time.nowMs)
      await node.process.wait(250, lease.signal)
    }
  }
  const program = (node: Node) => {
    node.leases.elect('mailer', (lease) => serve(node, lease))
    node.leases.partition('orders', { count: 4, settleMs: 1_000 }, (lease) => serve(node, lease))
    node.leases.schedule('report', EVERY_MS, { maxHoldMs: 2 * EVERY_MS }, (run) => {
      accounted.add(run.scheduledFor.getTime())
      if (draws.chance(0.1)) throw new Error('a failed run')
      return draws.chance(0.1) ? new Promise(() => {}) : node.process.wait(draws.pick([1, 500, 6_000]), run.signal)
    })
  }
  const watch = () => {
    for (const key of ['mailer', 'orders#0', 'orders#1', 'orders#2', 'orders#3'])
      world.check(cluster.time.nowMs - (servedMs.get(key) ?? 0) <= UNSERVED_MS_MAX, 'work stays without a holder')
    cluster.time.after(250, watch)
  }
  watch()
  program(cluster.start({ ttlMs: TTL_MS }))
  await world.run(program, 2)
  for (const { scheduledFor } of [...cluster.events('run-skipped'), ...cluster.events('run-interrupted')])
    accounted.add(scheduledFor.getTime())
  for (let time = MIDNIGHT + EVERY_MS; time < MIDNIGHT + RECOVERED_MS; time += EVERY_MS)
    world.check(accounted.has(time), 'a time is neither run nor reported')
}

export const SCENARIOS = {
  progress,
  election,
  schedule: (world: World) => schedule(world, false),
  restarts: (world: World) => schedule(world, true),
  partitions,
}

/** Returns the rules that were broken. */
export async function simulate(
  scenario: keyof typeof SCENARIOS,
  seed: number,
  create?: typeof createLeases,
): Promise<string[]> {
  const world = new World(seed, create)
  await SCENARIOS[scenario](world)
  return [...world.violations]
}
