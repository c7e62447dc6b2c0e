// Carries out the plan of one simulation run, with simulated processes, networks and stores. In the first phase,
// `safety`, faults are injected, and every guarantee must hold. Then the faults stop, and every call must end within a
// bounded time.
//
// Each process runs in a numbered slot. When a process is restarted, the new process takes over the same slot.
import type { Grant, LeaseStore } from '../../protocol/contract.js'
import { AppInstance, type SimulationContext } from './app-instance.js'
import { WITHDRAWAL_SETTLE_MS } from './checkers/orphans.js'
import { isGrant } from './checkers/store-view.js'
import { EventQueue } from './event-queue.js'
import type { Fact, History } from './history.js'
import type { Moment, Plan, PlannedFault, Task } from './plan.js'
import { SimulatedProcess } from './process.js'
import { RandomStream } from './random-stream.js'
import { type Scenario, scenarios } from './scenarios.js'
import { SimulatedStores, type StoreNode } from './stores.js'

/** The part of `process` that reports unhandled rejections. */
type Rejections = {
  on(event: 'unhandledRejection', fn: (cause: unknown) => void): void
  off(event: 'unhandledRejection', fn: (cause: unknown) => void): void
}

/** Carries out a plan and returns its history. The same plan gives the same history, on every machine. */
export async function executePlan(plan: Plan): Promise<History> {
  const world = new World(plan)
  const host = (globalThis as { process?: Rejections }).process
  const onRejection = (cause: unknown) => world.fail(`unhandled rejection: ${cause}`)
  host?.on('unhandledRejection', onRejection)
  try {
    await world.live()
  } finally {
    host?.off('unhandledRejection', onRejection)
  }
  const { allows, gapMsMax, limits, keyLists, minorityDown, roundMs }: Scenario = scenarios[plan.scenario]
  const { decides, clockRates: rates } = world.stores
  const shared = limits !== undefined || keyLists === true
  const quorum = rates === undefined ? {} : { nodeRates: rates, minorityDown: minorityDown === true }
  return { facts: world.facts, allows, gapMsMax, decides, shared, inRounds: roundMs !== undefined, ...quorum }
}

class World implements SimulationContext {
  readonly facts: Fact[] = []
  readonly seed: string
  readonly stores: SimulatedStores
  readonly #plan: Plan
  readonly #schedule = new EventQueue()
  readonly #nodes: AppInstance[] = []
  /** How often the process of each slot has been started. */
  readonly #starts: number[]
  readonly #waitingFaults: { fault: PlannedFault; left: number }[] = []
  #isHealed = false
  #grants = 0
  /**
   * Two clock faults can cancel out. Suppose that a machine sleeps for 5 s, and its wall clock is then set back by 5 s.
   * Unless the client reads its clocks between the two faults, it cannot detect the lost time. So the simulation keeps
   * clock faults apart. This map has the earliest time for the next clock fault of each slot.
   */
  readonly #clockQuietUntilMs = new Map<number, number>()

  constructor(plan: Plan) {
    this.#plan = plan
    this.seed = `${plan.seed} ${plan.scenario}`
    this.stores = new SimulatedStores(this.#schedule, scenarios[plan.scenario], this.seed, (fact) => this.record(fact))
    this.#starts = plan.slots.map(() => 0)
    for (const slot of plan.slots.keys()) this.#startNode(slot)
  }

  now(): number {
    return this.#schedule.nowMs
  }

  record(fact: Fact): void {
    this.facts.push(fact)
    if (fact.is === 'served' && isGrant(fact)) this.#onGrant(fact.key, fact.claim)
  }

  storeFor(process: SimulatedProcess, onRenewal: (key: string, claim: string) => void): LeaseStore {
    return this.stores.storeFor(process, onRenewal)
  }

  write(process: SimulatedProcess, register: 'plain' | 'fenced', grant: Grant): void {
    this.stores.write(process, register, grant)
  }

  fail(about: string): void {
    this.record({ is: 'failure', atMs: this.now(), process: '', about })
  }

  async live(): Promise<void> {
    const { parts, safetyMs, lateMs, weather } = this.#plan
    this.#phase('safety')
    this.stores.networkFaults = weather
    this.stores.takeDownMinority(this.#plan.slots.length, safetyMs)
    for (const part of parts) {
      if (part.is === 'task') this.#schedule.at(part.atMs, () => this.#start(part))
      else if (part.after === undefined) this.#schedule.at(part.atMs, () => this.#strike(part))
      else this.#waitingFaults.push({ fault: part, left: part.after.nth })
    }
    await this.#schedule.runUntil(safetyMs)

    this.#heal()
    this.#phase('liveness')
    await this.#schedule.runUntil(safetyMs + lateMs)
    const open = () => this.#nodes.flatMap((node) => (isAlive(node) ? [...node.openCalls] : []))
    await this.#schedule.runUntil(this.now() + this.#boundMs(open().map(([, task]) => task)), () =>
      this.#nodes.every((node) => node.openCalls.size === 0 || !isAlive(node)),
    )
    for (const [call, task] of open()) this.#left('G8', task.key, `${call} has not ended (${task.program})`)

    this.#phase('quiet')
    const longestMs = Math.max(
      ...parts.map((part) => (part.is === 'task' ? Math.max(part.ttlMs + part.marginMs, part.callTimeoutMs) : 0)),
    )
    await this.#schedule.runUntil(this.now() + Math.max(longestMs * 1.1, WITHDRAWAL_SETTLE_MS) + 2_000)
    await this.#recordLeftovers()

    this.#phase('closing')
    const alive = this.#nodes.filter(isAlive)
    for (const node of alive) if (node.closing === 'no') void node.close(2_000)
    await this.#schedule.runUntil(this.now() + WITHDRAWAL_SETTLE_MS, () =>
      alive.every(({ closing }) => closing === 'done'),
    )
    for (const node of alive)
      if (node.closing !== 'done') this.#left('G12', '', `close() of ${node.process.name} has not ended`)
    this.#phase('end')
  }

  onMomentReached(node: AppInstance, moment: Moment): void {
    if (this.#isHealed) return
    for (const waiting of this.#waitingFaults) {
      const { fault } = waiting
      if (fault.slot !== node.process.slot || fault.after?.moment !== moment || --waiting.left !== 0) continue
      this.#schedule.after(0, () => this.#strike(fault))
    }
  }

  keyList({ process }: AppInstance): readonly string[] | undefined {
    const { keys, scenario } = this.#plan
    if (scenarios[scenario].keyLists !== true) return undefined
    return process.slot % 2 === 0 ? keys : keys.toReversed()
  }

  findOtherRunningInstance(node: AppInstance): AppInstance | undefined {
    return this.#nodes.find((other) => other !== node && other.process.state === 'running' && other.closing === 'no')
  }

  /** Records the claims, queue entries and timers that are left after all calls have ended. */
  async #recordLeftovers(): Promise<void> {
    for (const key of this.#plan.keys) {
      const record = await this.stores.findHeldRecord(key)
      if (record !== undefined) this.#left('G6', key, `claim ${record.claim} of ${record.holder} still holds`)
      const queued = await this.stores.countWaiters(key)
      if (queued > 0) this.#left('G8', key, `${queued} still wait in the queue`)
    }
    for (const { process } of this.#nodes.filter(isAlive))
      if (process.keepsAlive) this.#left('G9', '', `a timer keeps ${process.name} alive`)
  }

  /**
   * Returns how long the open calls may take to end. The limit allows a few times the longest ttl, plus enough time for
   * all callers to do their work one after another.
   */
  #boundMs(tasks: readonly Task[]): number {
    const longestMs = Math.max(0, ...this.#plan.parts.map((part) => (part.is === 'task' ? part.ttlMs : 0)))
    return tasks.reduce(
      (sum, task) => sum + 1.5 * task.workMs + task.minHoldMs + task.steps * task.gapMs + 4_000,
      4 * longestMs + 20_000,
    )
  }

  /** Stops the faults and resumes all processes. Then each process requests every key one more time. */
  #heal(): void {
    this.#isHealed = true
    this.stores.heal()
    for (const { process } of this.#nodes) process.resume()
    for (const slot of this.#plan.slots.keys()) {
      if (this.#nodeAt(slot) === undefined) this.#startNode(slot)
      for (const key of this.#plan.keys) this.#start(this.#lastTask(slot, key))
    }
  }

  #lastTask(slot: number, key: string): Task {
    const like = this.#plan.parts.find((part) => part.is === 'task' && part.key === key) as Task | undefined
    const ttlMs = like?.ttlMs ?? 1_000
    return {
      is: 'task',
      name: `last-${key}`,
      atMs: this.now(),
      slot,
      program: 'hold',
      key,
      callers: this.#plan.lastCallers,
      ttlMs,
      marginMs: ttlMs / 10,
      callTimeoutMs: 0,
      waitMs: Number.POSITIVE_INFINITY,
      workMs: 20,
      steps: 1,
      gapMs: 0,
      forgetful: false,
      listens: true,
      obedient: true,
      throws: false,
      renew: true,
      renewsByHand: false,
      minHoldMs: 0,
      maxHoldMs: Number.POSITIVE_INFINITY,
      abortAfterMs: 0,
    }
  }

  #start(task: Task): void {
    const node = this.#nodeAt(task.slot)
    if (node === undefined) return
    node.process.deliver('message', () => {
      if (node.closing === 'no') node.start(task)
    })
  }

  #startNode(slot: number): void {
    const rates = this.#plan.slots[slot]
    if (rates === undefined) return
    const start = (this.#starts[slot] ?? 0) + 1
    this.#starts[slot] = start
    const draws = new RandomStream(this.seed, 'process', slot, start)
    this.#nodes.push(new AppInstance(new SimulatedProcess(this.#schedule, slot, start, rates, draws), this))
  }

  /** Returns the live process of this slot, even if that process is paused or asleep. */
  #nodeAt(slot: number): AppInstance | undefined {
    return this.#nodes.findLast((node) => node.process.slot === slot && isAlive(node))
  }

  #strike(fault: PlannedFault): void {
    const node = this.#nodeAt(fault.slot)
    // A `mute` fault drops the replies to a process. It is the only fault that may begin after the `safety` phase.
    if ((this.#isHealed && fault.is !== 'mute') || node === undefined) return
    const took = this.#effects[fault.is](fault, node)
    if (took === undefined) return
    const lasts = LASTING.includes(fault.is) ? { untilMs: this.now() + fault.ms } : {}
    const about = `${fault.name}: ${took}`
    const { node: place } = this.stores.pickNodeForFault(fault)
    const where = ON_STORE.includes(fault.is) && place !== undefined ? { node: place } : {}
    this.record({
      is: 'fault',
      atMs: this.now(),
      fault: fault.is,
      process: node.process.name,
      about,
      ...lasts,
      ...(fault.is === 'step' && { steppedMs: fault.ms }),
      ...where,
    })
  }

  /** Applies each kind of fault. Returns a description, or undefined if the fault cannot strike now. */
  readonly #effects: Record<PlannedFault['is'], (fault: PlannedFault, node: AppInstance) => string | undefined> = {
    pause: ({ ms, variant }, { process }) => {
      if (process.state !== 'running') return undefined
      process.pause()
      this.#schedule.after(ms, () => this.#wake(process, variant))
      return `${Math.round(ms)} ms`
    },
    sleep: ({ slot, ms, variant }, { process }) => {
      if (process.state !== 'running' || this.#isClockQuiet(slot)) return undefined
      process.sleep()
      this.#clockQuietUntilMs.set(slot, this.now() + ms + CLOCK_QUIET_MS)
      this.#schedule.after(ms, () => this.#wake(process, variant))
      return `${Math.round(ms)} ms`
    },
    step: ({ slot, ms }, { process }) => {
      if (process.state !== 'running' || this.#isClockQuiet(slot)) return undefined
      process.stepWall(ms)
      this.#clockQuietUntilMs.set(slot, this.now() + CLOCK_QUIET_MS)
      return `${Math.round(ms)} ms`
    },
    crash: ({ slot, ms }, { process }) => {
      process.crash()
      this.#schedule.after(ms, () => {
        if (this.#nodeAt(slot) === undefined) this.#startNode(slot)
      })
      return `starts again after ${Math.round(ms)} ms`
    },
    close: ({ slot, ms }, node) => {
      if (node.closing !== 'no') return undefined
      node.process.deliver('message', () => {
        void node.close(ms).then(() => {
          if (this.#nodeAt(slot) === undefined) this.#startNode(slot)
        })
      })
      return `drains for ${Math.round(ms)} ms`
    },
    cut: (fault) => {
      const { slot, ms, variant } = fault
      for (const { network } of this.stores.pickNodesForNetworkFault(fault))
        network.partitions.set(slot, { untilMs: this.now() + ms, vanish: variant })
      return `${Math.round(ms)} ms`
    },
    mute: (fault) => {
      for (const { network } of this.stores.pickNodesForNetworkFault(fault))
        network.repliesDroppedUntilMs.set(fault.slot, this.now() + fault.ms)
      return `${Math.round(fault.ms)} ms`
    },
    revoke: ({ key }, node) => this.#revoke(key, node, false),
    force: ({ key }, node) => this.#revoke(key, node, true),
    prune: (fault) => {
      this.stores.pickNodeForFault(fault).server.prune(fault.ms)
      return `what was last used ${Math.round(fault.ms)} ms ago`
    },
    'store-restart': (fault) => this.#restartStore(this.stores.pickNodeForFault(fault), fault.ms),
    'store-amnesia': (fault) => {
      const struck = this.stores.pickNodeForFault(fault)
      if (!struck.server.isUp) return undefined
      struck.server.loseData()
      return this.#restartStore(struck, fault.ms)
    },
    'store-step': (fault) => {
      this.stores.pickNodeForFault(fault).server.clockOffsetMs += fault.ms
      return `${Math.round(fault.ms)} ms`
    },
  }

  #wake(process: SimulatedProcess, checksFirst: boolean): void {
    if (process.state === 'running' || process.state === 'dead') return
    process.resume()
    const node = this.#nodes.find((each) => each.process === process)
    if (checksFirst) node?.checkLeases()
  }

  #revoke(key: string, node: AppInstance, force: boolean): string | undefined {
    if (node.process.state !== 'running') return undefined
    node.store.revoke(key, { force }).catch(() => {})
    return key
  }

  #restartStore({ server, network }: StoreNode, ms: number): string | undefined {
    if (!server.isUp) return undefined
    server.isUp = false
    network.resetConnections()
    this.#schedule.after(ms, () => {
      server.isUp = true
    })
    return `down for ${Math.round(ms)} ms`
  }

  #isClockQuiet(slot: number): boolean {
    return (this.#clockQuietUntilMs.get(slot) ?? 0) > this.now()
  }

  /**
   * If two processes ever hold a key at once, the overlap begins with a grant. So right after a grant, the other
   * processes read `lease.held` of their leases on that key. This check runs for half of the grants, chosen at random.
   */
  #onGrant(key: string, claim: string): void {
    this.#grants++
    if (new RandomStream(this.seed, 'looks', this.#grants).chance(0.5)) return
    for (const node of this.#nodes)
      if (node.process.state === 'running' && !node.heldLeases.has(claim)) node.checkLeases(key)
  }

  #phase(phase: Extract<Fact, { is: 'phase' }>['phase']): void {
    this.record({ is: 'phase', atMs: this.now(), phase })
  }

  #left(guarantee: string, key: string, about: string): void {
    this.record({ is: 'left', atMs: this.now(), guarantee, key, about })
  }
}

/** Faults that stop a process, a connection or a store for a while. */
const LASTING: readonly PlannedFault['is'][] = ['pause', 'sleep', 'cut', 'store-restart', 'store-amnesia']

/** Faults of a store. */
const ON_STORE: readonly PlannedFault['is'][] = ['store-restart', 'store-amnesia', 'store-step', 'prune']

/** The minimum time between two clock faults of one slot. A holder reads its clocks at least once in this time. */
const CLOCK_QUIET_MS = 1_000

const isAlive = (node: AppInstance) => node.process.state !== 'dead' && node.closing !== 'done'
