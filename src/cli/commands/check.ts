// `holdfast check`: prints the store's problems, and says in its exit code whether there are any.
import type { Command } from 'commander'
import { formatCount, NO_TASKS_HINT } from '../../tasks/health/format.js'
import { storeDownSnapshot, WAITER_WINDOW_MS } from '../../tasks/health/health-reader.js'
import { DEFAULT_THRESHOLDS, detectProblems } from '../../tasks/health/problems.js'
import { parseDuration } from '../duration.js'
import { EXIT } from '../exit.js'
import { formatExactDuration, formatJson } from '../text.js'
import { addStoreOption, asCliError, type StoreOptions, withOpenStore } from './options.js'
import { createHealthReader, formatNextSteps, problemsTable } from './problems.js'

const HELP = `
Exits with ${EXIT.unhealthy} if there is a problem. That includes a store that is unreachable or refuses locks.
Only schedules record their runs, so check does not report a failed holdfast run.

A key counts as stuck if it has been held for over five minutes and a caller is waiting for it.
--look sets how long check watches such keys for waiters.`
const NO_TASKS = `${NO_TASKS_HINT} and --prefix`

export function addCheck(program: Command): void {
  const command = program
    .command('check')
    .description('report problems with locks, elections, schedules and partitions')
    .option('--prefix <text>', 'only keys with this prefix', '')
    .option('--look <duration>', 'how long to watch keys that may be stuck', formatExactDuration(WAITER_WINDOW_MS))
    .option('--json', 'print one JSON object')
    .addHelpText('after', HELP)

  addStoreOption(command).action(async (options: StoreOptions & { prefix: string; look: string; json?: boolean }) => {
    const watchMs = parseDuration('--look', options.look)
    const snapshot = await withOpenStore(options, (_, store) =>
      createHealthReader(store).readAndWatchStuckKeys({ prefix: options.prefix }, DEFAULT_THRESHOLDS.stuckMs, watchMs),
    ).catch((error: unknown) => {
      if (asCliError(error).exitCode !== EXIT.unavailable) throw error
      return storeDownSnapshot(asCliError(error).message, Date.now())
    })

    const problems = detectProblems(snapshot)
    const taskCount = snapshot.tasks.length
    const counts = `${formatCount(problems.length, 'problem').replace(/^0/, 'no')}, ${formatCount(taskCount, 'task')} seen`
    const looksEmpty =
      taskCount === 0 && (snapshot.storeError ?? snapshot.refusal) === undefined && !snapshot.sets?.length
    const summary = looksEmpty ? `${counts}. ${NO_TASKS}` : counts
    const details = problems.length === 0 ? '' : `${problemsTable(problems)}\n${formatNextSteps(problems)}\n`
    process.stdout.write(options.json ? formatJson({ problems, taskCount }) : `${details}${summary}\n`)
    if (problems.length > 0) process.exitCode = EXIT.unhealthy
  })
}
