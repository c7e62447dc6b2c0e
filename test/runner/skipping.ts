// Skips a test, suite or file that has failed because the machine is missing a requirement, such as a database server.
// With CI set, it stays a failure.
import { type RunnerTask, type RunnerTestSuite, TestRunner } from 'vitest'
import { parseMissingRequirement, type Requirement } from '../servers/programs.js'

declare module 'vitest' {
  interface TaskMeta {
    /** The requirement without which this test, suite or file could not run. */
    missing?: Requirement
  }
}

export default class SkippingRunner extends TestRunner {
  /** A file that throws while it loads has failed before it runs. */
  override async onBeforeRunSuite(suite: RunnerTestSuite): Promise<void> {
    skipIfMissing(suite)
    await super.onBeforeRunSuite(suite)
  }

  override onAfterRunTask(test: RunnerTask): void {
    skipIfMissing(test)
    super.onAfterRunTask(test)
  }

  override async onAfterRunSuite(suite: RunnerTestSuite): Promise<void> {
    await super.onAfterRunSuite(suite)
    skipIfMissing(suite)
  }

  /**
   * A skipped or failed test can leave servers behind, which exit handlers stop.
   * Vitest ends a worker with SIGTERM, and Node runs no exit handler for a signal.
   */
  override onAfterRunFiles(): void {
    super.onAfterRunFiles()
    // A worker that is shared runs this after each of its files.
    if (!process.listeners('SIGTERM').some(({ name }) => name === 'runExitHandlers'))
      process.once('SIGTERM', runExitHandlers)
  }
}

function runExitHandlers(): void {
  process.emit('exit', 0)
  process.kill(process.pid, 'SIGTERM')
}

/** The task's other errors are dropped too: they come from hooks that clean up a server which has never started. */
function skipIfMissing(task: RunnerTask): void {
  const missing = task.result?.errors?.map(({ message }) => parseMissingRequirement(String(message))).find(Boolean)
  if (missing === undefined) return
  task.meta.missing = missing
  if (process.env.CI) return

  task.mode = 'skip'
  // Reporters print the note, which the type of a result omits.
  const skipped = { state: 'skip', note: `needs ${missing}` } as const
  task.result = skipped
}
