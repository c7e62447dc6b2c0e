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
/** For how long reads may be stale after the last process has moved to the new primary. */
const STALE_AFTER_FAILOVER_MS = 2_000
const FAULTS = ['pause', 'crash', 'eviction', 'outage'] as const

interface Scenario {
  readonly options: NamespaceOptions<number, number> & { readonly ttlMs?: number }
  /** Each write picks one of these at random, so a kind that is listed twice is twice as likely. */
  readonly writes: readonly WriteKind[]
  readonly focus?: FaultFocus
}

const tags = (_version: number, key: number) => [`tag of ${key}`]
const ALL_WRITES = ['invalidate', 'update', 'transaction', 'set', 'tag', 'clear', 'late commit'] as const

export const scenarios = {
  keys: { options: {}, writes: ['invalidate', 'update', 'transaction'] },
  tags: { options: { tags }, writes: ['tag'] },
  clear: { options: {}, writes: ['clear'] },
  'clear during a pause': { options: {}, writes: ['clear'], focus: 'late epochs' },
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

/** Returns the history of the run, which lists its violations. */
export async function simulate(library: Library, name: ScenarioName, seed: number): Promise<History> {
  const { options, writes, focus }: Scenario = scenarios[name]
  const { consistency, ttlMs = 60_000, staleIfErrorMs = 0 } = options

  const env = new Environment(seed, focus)
  const history = new History(env, consistency === 'strong' ? 0 : ttlMs + staleIfErrorMs)
  const store = createFaultyStore(library, env)
  const context = {
    library,
    env,
    history,
    store,
    options,
    queryMs: focus ? 20 : env.pick([20, 300, 1_400]),
    lockedUntilMs: new Map(),
  }

  // Each run has a random subset of the faults. A run with a focus has at most evictions.
  const faults = FAULTS.filter((fault) => env.chance(0.5) && (focus === undefined || fault === 'eviction'))
  const endMs = env.nowMs + RUN_MS + (focus === 'failover' ? STALE_AFTER_FAILOVER_MS : 0)
  const runningCalls = new Set<{ readonly process: SimulatedProcess }>()

  /** Starts calls at random times, without waiting for the earlier ones. */
  async function callRepeatedly(
    process: SimulatedProcess,
    maxPauseMs: number,
    call: () => Promise<void>,
  ): Promise<void> {
    await process.wait(env.randomMs(maxPauseMs))
    while (env.nowMs < endMs) {
      const runningCall = { process }
      runningCalls.add(runningCall)
      void call().then(() => runningCalls.delete(runningCall))
      await process.wait(env.randomMs(maxPauseMs))
    }
  }

  const processes = Array.from({ length: 3 }, () => {
    const application = new Application(context)
    void callRepeatedly(application.process, env.pick([200, 400, 4_000]), () => application.read())
    void callRepeatedly(application.process, focus ? 6_000 : env.pick([600, 4_000, 20_000]), () =>
      application.write(env.pick(writes)),
    )
    return application.process
  })

  if (focus === 'restart') void restartRepeatedly(env, store, endMs)
  if (focus === 'failover') void failOver(env, store, processes, history)

  while (env.nowMs < endMs) {
    await env.clock.advance(env.randomMs(400))
    const fault = env.pick(faults)
    const process = env.pick(processes)
    if (fault === 'eviction') store.evict()
    if (fault === 'pause' && env.chance(0.3)) process.pausedUntilMs = env.nowMs + env.randomMs(2_500)
    if (fault === 'outage' && env.chance(0.4)) process.disconnectedUntilMs = env.nowMs + env.randomMs(1_500)
    if (fault === 'crash' && env.chance(0.04)) process.hasCrashed = true
  }

  // Every call must finish, unless its process has crashed.
  await env.clock
    .advanceUntil(() => [...runningCalls].every(({ process }) => process.hasCrashed), 120_000)
    .catch((error) => history.violations.push(`a call never ends: ${error}`))
  return history
}

/** Each restart restores an earlier snapshot, so the store loses the invalidations since then. */
async function restartRepeatedly(env: Environment, store: FaultyStore, endMs: number): Promise<void> {
  while (env.nowMs < endMs) {
    await env.wait(env.randomMs(1_500))
    const snapshot = store.fork()
    await env.wait(env.randomMs(2_000))
    store.restartFrom(snapshot)
  }
}

/**
 * Promotes a replica. Each process moves to it either immediately or 1.5 s later, and until then keeps writing to the
 * old primary.
 */
async function failOver(
  env: Environment,
  store: FaultyStore,
  processes: SimulatedProcess[],
  history: History,
): Promise<void> {
  await env.wait(env.randomMs(1_000))
  const promoted = store.fork()
  history.exemptWindow = { fromMs: env.nowMs, toMs: Number.POSITIVE_INFINITY }

  await Promise.all(
    processes.map((process) => env.wait(env.pick([1, 1_500])).then(() => (process.newPrimary = promoted))),
  )
  history.exemptWindow.toMs = env.nowMs + STALE_AFTER_FAILOVER_MS
}
