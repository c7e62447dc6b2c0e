// Reads the facts of a client's own tasks for the metrics. It reads only the keys of those tasks, and only with
// `holdfast/otel`. A collection never waits for the store: it reports the previous read, and starts the next.
import { inspectRecordWithRetry } from '../../client/inspect.js'
import { PERMITS_SUFFIX } from '../../core/keys.js'
import { getOrInsert } from '../../core/maps.js'
import {
  type HealthReading,
  type LeaseKind,
  type MetricReading,
  type MetricSource,
  runUntraced,
  telemetry,
} from '../../core/telemetry.js'
import type { LeaseRecord } from '../../protocol/contract.js'
import { keyFitsStore } from '../cas-register.js'
import { TERMS_SUFFIX } from '../election/terms-record.js'
import { parseFailuresRecord } from '../partitions/failures-record.js'
import { CONTROL_SUFFIX } from '../schedule/control.js'
import { PROGRESS_SUFFIX } from '../schedule/progress.js'
import type { TaskHost } from '../task.js'
import { detectProblems } from './problems.js'
import { buildTaskStatus } from './records.js'
import type { TaskStatus } from './status.js'

const READ_EVERY_MS_MIN = 10_000
/** A client with more tasks than this reads them less often, to limit the load on the store. */
const TASKS_PER_READ = 1_000

/** The lease comes first, as in a listing. */
const SUFFIXES: Record<LeaseKind, readonly string[]> = {
  lease: [],
  leader: ['', TERMS_SUFFIX],
  schedule: ['', PROGRESS_SUFFIX, CONTROL_SUFFIX],
  partition: ['#plan', '#members', TERMS_SUFFIX],
}

/** The permits of each set, which one read of all tasks shares. */
type Permits = Map<string, Promise<LeaseRecord | null>>

export class TaskMetricsReader implements MetricSource {
  readonly #host: TaskHost
  #readings = new Map<string, HealthReading>()
  /** Infinity during a read. */
  #nextReadMs = Number.NEGATIVE_INFINITY

  constructor(host: TaskHost) {
    this.#host = host
    // A process that keeps crashing may be scraped only once, so the first read starts with the tasks.
    host.context.taskKinds.onAdd = () => telemetry.observer && queueMicrotask(() => this.#readIfDue())
  }

  *readings(): Iterable<MetricReading> {
    const { closing, stopping, taskKinds } = this.#host.context
    if (closing) return
    this.#readIfDue()
    const sets = new Map<string, HealthReading>()
    for (const [name, kind] of taskKinds.all()) {
      const reading = this.#readings.get(name) ?? { is: 'health', name, kind, problems: [] }
      const set = kind === 'schedule' ? taskKinds.setOf(name) : undefined
      if (set === undefined) yield reading
      else sets.set(set, { ...merged(sets.get(set) ?? reading, reading), name: set })
    }
    yield* sets.values()
    // A set still has a worker after its last entry is removed.
    if (!stopping) for (const name of taskKinds.emptySets()) yield { is: 'task', name, kind: 'schedule' }
  }

  #readIfDue(): void {
    if (this.#host.context.timeline.now() >= this.#nextReadMs) void runUntraced(() => this.#readAll())
  }

  async #readAll(): Promise<void> {
    const { taskKinds, timeline } = this.#host.context
    const startMs = timeline.now()
    this.#nextReadMs = Number.POSITIVE_INFINITY
    const readings = new Map<string, HealthReading>()
    const permits: Permits = new Map()
    const read = async ([name, kind]: [string, LeaseKind]): Promise<void> => {
      // While the store fails, the last facts stand. The client reports the store's failure itself.
      const reading = await this.#read(name, kind, permits).catch(() => this.#readings.get(name))
      if (reading !== undefined) readings.set(name, reading)
    }
    await Promise.all(taskKinds.all().map(read))
    this.#readings = readings
    this.#nextReadMs = startMs + READ_EVERY_MS_MIN * Math.max(1, readings.size / TASKS_PER_READ)
  }

  async #read(name: string, kind: LeaseKind, permits: Permits): Promise<HealthReading | undefined> {
    const { context, scheduleClock: calendar, settings, tasks } = this.#host
    const records = new Map<string, LeaseRecord | null>()
    const recordOf = async (key: string): Promise<LeaseRecord | null> =>
      context.closing || !keyFitsStore(context, key)
        ? null
        : inspectRecordWithRetry(context, context.prefix + key, settings(undefined))
    const read = async (key: string): Promise<void> => void records.set(key, await recordOf(key))
    const nowMs = calendar.now()
    const set = context.taskKinds.setOf(name)
    if (set !== undefined) {
      const key = set + PERMITS_SUFFIX
      records.set(key, await getOrInsert(permits, key, () => recordOf(key)))
    }
    for (const suffix of SUFFIXES[kind]) await read(name + suffix)
    // Each process reads the partitions that fail, and those that it should own and does not. Together the processes
    // cover all partitions.
    const partitions = new Set(
      parseFailuresRecord(records.get(name + TERMS_SUFFIX)?.meta ?? null)?.failing.map(numberOf),
    )
    if (kind === 'partition') {
      for (const { key, lease } of tasks) {
        const suffix = key.startsWith(`${name}#`) ? key.slice(name.length + 1) : ''
        if (/^\d+$/.test(suffix) && lease?.held !== true) partitions.add(Number(suffix))
      }
    }
    await Promise.all(Array.from(partitions, (partition) => read(`${name}#${partition}`)))
    const facts = buildTaskStatus(name, (key) => records.get(key), nowMs, [...partitions])
    if (facts === undefined) return undefined
    const problems = detectProblems({ nowMs, tasks: [facts], locks: [] }).map((problem) => problem.name)
    return { is: 'health', name, kind, problems, ...figuresOf(facts) }
  }
}

/** Two entries of a set as one. The alert for missed runs ignores a paused task, so one paused entry must not count. */
function merged(a: HealthReading, b: HealthReading): HealthReading {
  const highest = (x: number | undefined, y: number | undefined) => (x === undefined ? y : Math.max(x, y ?? x))
  return {
    ...a,
    problems: [...new Set([...a.problems, ...b.problems])],
    lastSuccessMs: highest(a.lastSuccessMs, b.lastSuccessMs),
    failuresInARow: highest(a.failuresInARow, b.failuresInARow) ?? 0,
    isPaused: a.isPaused === true && b.isPaused === true,
  }
}

const numberOf = ({ partition }: { readonly partition: number }): number => partition

function figuresOf(facts: TaskStatus): Partial<HealthReading> {
  if (facts.kind === 'partition') return { partitions: facts.count }
  if (facts.kind === 'leader') return {}
  const { lastSuccessMs, failuresInARow, pausedMs } = facts
  return { lastSuccessMs, failuresInARow, isPaused: pausedMs !== undefined }
}
