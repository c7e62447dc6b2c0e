// Three processes have the same cron schedules: their cost at rest, and how late the runs start if all are due together.
// Further tables measure a set of schedules, and the cost of one long run.
import { setTimeout } from 'node:timers/promises'
import { postgresStore } from 'holdfast/postgres'
import { bundleProgram } from '../../test/bundle-program.js'
import { RemoteProcess } from '../../test/cache/remote.js'
import type { Defer, Sample, Samples } from '../harness/benchmark.js'
import { percentile, sum } from '../harness/statistics.js'
import { emptyPostgres, postgresServer } from '../measure/postgres.js'
import { RUN_SUBJECTS } from '../measure/schedule-runs.js'
import { DUE_SUBJECTS, IDLE_SUBJECTS, RATIO, RECHECK_MS } from '../measure/schedule-sets.js'
import type { Scheduler } from '../workers/scheduler.js'

const TENANTS = 10_000
const PROCESSES = 3
/** For the processes to add the schedules, and to store the record of each. */
const SETUP_MS = 70_000
/** The measurement of the heap must finish before the runs are due. */
const HEAP_MS = 3_000
const LATE_MS_MAX = 90_000

async function run(seconds: number, defer: Defer): Promise<Sample> {
  const pool = await emptyPostgres(defer)
  await postgresStore(pool).install()
  const program = await bundleProgram(new URL('../workers/scheduler.ts', import.meta.url))
  const { url } = await postgresServer()
  const workers = Array.from({ length: PROCESSES }, () => new RemoteProcess<Scheduler>(program, [url]))
  for (const worker of workers) defer(() => worker.kill())
  const each = (name: 'heapBytes' | 'queries' | 'runCount') => Promise.all(workers.map((worker) => worker.call(name)))

  const idleFromMs = Date.now() + SETUP_MS
  const dueMs = idleFromMs + 1_000 * seconds + HEAP_MS
  await Promise.all(workers.map((worker) => worker.call('add', TENANTS, dueMs)))
  await setTimeout(idleFromMs - Date.now())
  const { rowCount } = await pool.query("select from holdfast_lease where key like '%#last'")
  if (rowCount !== TENANTS) throw new Error(`only ${rowCount} schedules were stored after ${SETUP_MS} ms`)
  const before = sum(await each('queries'))
  await setTimeout(1_000 * seconds)
  const idleQueries = sum(await each('queries')) - before
  const heaps = await each('heapBytes')

  while (sum(await each('runCount')) < TENANTS && Date.now() < dueMs + LATE_MS_MAX) await setTimeout(1_000)
  await setTimeout(RECHECK_MS)
  const runs = (await Promise.all(workers.map((worker) => worker.call('runs')))).flat()
  const served = new Set(runs.map(([tenant]) => tenant)).size
  const lateSeconds = runs.map(([, lateMs]) => lateMs / 1_000)
  return {
    'heap of a process, MB': Math.max(...heaps) / 1e6,
    'idle queries/s': idleQueries / seconds,
    'median delay, s': percentile(lateSeconds, 0.5),
    'longest delay, s': Math.max(...lateSeconds),
    missed: TENANTS - served,
    repeated: runs.length - served,
  }
}

export default {
  title: 'Many cron schedules and sets of them, at rest and all due in the same second',
  seconds: 25, // At rest, each process reads each schedule's pause once in this time.
  isSingle: true,
  subjects: [
    { name: `Postgres, ${TENANTS.toLocaleString('en-US')}`, run },
    ...DUE_SUBJECTS,
    ...IDLE_SUBJECTS,
    ...RUN_SUBJECTS,
  ],
  better: { [RATIO]: 'lower' },
} satisfies Samples
