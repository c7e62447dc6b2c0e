// `holdfast check`: prints the store's problems, and says in its exit code whether there are any.
import type { Command } from 'commander'
import { problemsOf, THRESHOLDS } from '../../tasks/health/problems.js'
import { factsOfFailure, LOOK_MS } from '../../tasks/health/reader.js'
import { counted, NO_TASKS_HINT } from '../../tasks/health/words.js'
import { parseDuration } from '../duration.js'
import { EXIT } from '../exit.js'
import { exactDuration, jsonText } from '../text.js'
import { asCliError, type StoreOptions, withOpenStore, withStore } from './options.js'
import { nextSteps, problemsTable, readerOf } from './problems.js'

const HELP = `
Exits with ${EXIT.unhealthy} if there is a problem. An unreachable store counts as a problem.
Only schedules record their runs, so check does not report a failed holdfast run.

A key counts as stuck if it has been held for over five minutes and a caller is waiting for it.
--look sets how long check watches such keys for waiters.`
const NO_TASKS = `${NO_TASKS_HINT} and --prefix`

export function addCheck(program: Command): void {
  const command = program
    .command('check')
    .description('report problems with locks, elections, schedules and partitions')
    .option('--prefix <text>', 'only keys with this prefix', '')
    .option('--look <duration>', 'how long to watch keys that may be stuck', exactDuration(LOOK_MS))
    .option('--json', 'print one JSON object')
    .addHelpText('after', HELP)
  withStore(command).action(async (options: StoreOptions & { prefix: string; look: string; json?: boolean }) => {
    const lookMs = parseDuration('--look', options.look)
    const facts = await withOpenStore(options, (_, store) =>
      readerOf(store).look({ prefix: options.prefix }, THRESHOLDS.stuckMs, lookMs),
    ).catch((error: unknown) => {
      if (asCliError(error).exitCode !== EXIT.unavailable) throw error
      return factsOfFailure(asCliError(error).message, Date.now())
    })
    const problems = problemsOf(facts)
    const taskCount = facts.tasks.length
    const seen = `${counted(problems.length, 'problem').replace(/^0/, 'no')}, ${counted(taskCount, 'task')} seen`
    const summary =
      taskCount === 0 && facts.storeError === undefined && !facts.sets?.length ? `${seen}. ${NO_TASKS}` : seen
    const details = problems.length === 0 ? '' : `${problemsTable(problems)}\n${nextSteps(problems)}\n`
    process.stdout.write(options.json ? jsonText({ problems, taskCount }) : `${details}${summary}\n`)
    if (problems.length > 0) process.exitCode = EXIT.unhealthy
  })
}
