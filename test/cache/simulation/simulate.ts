// One run of the simulation: three processes read and write two keys for a few virtual seconds while faults happen.
import type { NamespaceOptions } from '../../../src/cache/index.js'
import { Application, WRITE_TIMEOUT_MS, type WriteKind } from './application.js'
import {
  createFaultyStore,
  Environment,
  type FaultFocus,
  type FaultyStore,
  type SimulatedProcess,
} from './environment.js'
import { History } from './history.js'
import type { Library } from './library.js'

const RUN_MS = 4_000
/** How long old values can stay after the last process has moved to the new primary. */
const FAILOVER_MS = 2_000
const FAULTS = ['pause', 'crash', 'eviction', 'outage'] as const

interface Scenario {
  readonly options: NamespaceOptions<number, number> & { readonly ttlMs?: number }
  readonly writes: readonly WriteKind[]
  readonly focus?: FaultFocus
}

const tags = (_version: number, key: number) => [`tag of ${key}`]
const ALL_WRITES = ['invalidate', 'update', 'transaction', 'set', 'tag', 'clear', 'late commit'] as const

export const scenarios = {
  keys: { options: {}, writes: ['invalidate', 'update', 'transaction'] },
  tags: { options: { tags }, writes: ['tag'] },
  clear: { options: {}, writes: ['clear'] },
  'clear beside a pause': { options: {}, writes: ['clear'], focus: 'late epochs' },
  set: { options: {}, writes: ['set'] },
  stale: { options: { tags, ttlMs: 200, staleWhileRevalidateMs: 600, staleIfErrorMs: 600 }, writes: ALL_WRITES },
  ttl: { options: { consistency: 'eventual', ttlMs: 500 }, writes: ['silent'] },
  eventual: { options: { consistency: 'eventual', tags }, writes: ALL_WRITES },
  retries: { options: {}, writes: ['invalidate'], focus: 'lost invalidations' },
  messages: { options: { consistency: 'eventual' }, writes: ['invalidate'], focus: 'lost messages' },
  restart: { options: { tags }, writes: ['invalidate', 'tag', 'set'], focus: 'restart' },
  'eventual restart': { options: { consistency: 'eventual' }, writes: ['invalidate'], focus: 'restart' },
  failover: { options: {}, writes: ['invalidate'], focus: 'failover' },
  strong: {
    options: { consistency: 'strong', writeTimeoutMs: WRITE_TIMEOUT_MS },
    writes: ['update', 'update', 'transaction', 'set', 'late commit'],
  },
} satisfies Record<string, Scenario>

export type ScenarioName = keyof typeof scenarios

export async function simulate(library: Library, name: ScenarioName, seed: number): Promise<History> {
  const { options, writes, focus }: Scenario = scenarios[name]
  const { consistency, ttlMs = 60_000, staleIfErrorMs = 0 } = options
  const world = new Environment(seed, focus)
  const history = new History(world, consistency === 'strong' ? 0 : ttlMs + staleIfErrorMs)
  const store = createFaultyStore(library, world)
  const setting = {
    library,
    env: world,
    history,
    store,
    options,
    queryMs: focus ? 20 : world.pick([20, 300, 1_400]),
    lockedUntilMs: new Map(),
  }
  const faults = FAULTS.filter((fault) => world.chance(0.5) && (focus === undefined || fault === 'eviction'))
  const endMs = world.nowMs + RUN_MS + (focus === 'failover' ? FAILOVER_MS : 0)
  const running = new Set<{ readonly process: SimulatedProcess }>()

  /** Starts calls at random times, without waiting for the earlier ones. */
  async function repeat(process: SimulatedProcess, everyMs: number, call: () => Promise<void>): Promise<void> {
    for (
      await process.wait(world.randomMs(everyMs));
      world.nowMs < endMs;
      await process.wait(world.randomMs(everyMs))
    ) {
      const started = { process }
      running.add(started)
      void call().then(() => running.delete(started))
    }
  }

  const processes = Array.from({ length: 3 }, () => {
    const application = new Application(setting)
    void repeat(application.process, world.pick([200, 400, 4_000]), () => application.read())
    void repeat(application.process, focus ? 6_000 : world.pick([600, 4_000, 20_000]), () =>
      application.write(world.pick(writes)),
    )
    return application.process
  })

  if (focus === 'restart') void restartAgainAndAgain(world, store, endMs)
  if (focus === 'failover') void failOver(world, store, processes, history)

  while (world.nowMs < endMs) {
    await world.clock.advance(world.randomMs(400))
    const [fault, process] = [world.pick(faults), world.pick(processes)]
    if (fault === 'eviction') store.evict()
    if (fault === 'pause' && world.chance(0.3)) process.pausedUntilMs = world.nowMs + world.randomMs(2_500)
    if (fault === 'outage' && world.chance(0.4)) process.disconnectedUntilMs = world.nowMs + world.randomMs(1_500)
    if (fault === 'crash' && world.chance(0.04)) process.hasCrashed = true
  }
  await world.clock
    .advanceUntil(() => [...running].every(({ process }) => process.hasCrashed), 120_000)
    .catch((error) => history.violations.push(`a call never ends: ${error}`))
  return history
}

async function restartAgainAndAgain(world: Environment, store: FaultyStore, endMs: number): Promise<void> {
  while (world.nowMs < endMs) {
    await world.wait(world.randomMs(1_500))
    const snapshot = store.fork()
    await world.wait(world.randomMs(2_000))
    store.restartFrom(snapshot)
  }
}

/** A replica is promoted. The old primary takes writes until each process has moved. */
async function failOver(
  world: Environment,
  store: FaultyStore,
  processes: SimulatedProcess[],
  history: History,
): Promise<void> {
  await world.wait(world.randomMs(1_000))
  const promoted = store.fork()
  history.failoverWindow = { fromMs: world.nowMs, toMs: Number.POSITIVE_INFINITY }
  await Promise.all(
    processes.map((process) => world.wait(world.pick([1, 1_500])).then(() => (process.newPrimary = promoted))),
  )
  history.failoverWindow.toMs = world.nowMs + FAILOVER_MS
}
