// The program `holdfast`: prepares the standard streams, and then loads and runs the command line.
import { leavePipesBlocking } from './streams.js'

/** The commands that share their streams with a program of the user. */
const JOB_COMMANDS: ReadonlySet<string | undefined> = new Set(['run', 'elect', 'schedule'])

/**
 * A wrapper script that ships its own clients can pass its `import.meta.url` as `clientsBeside`. The wrapper's
 * dependencies are then searched last.
 */
export async function holdfast({ clientsBeside }: { readonly clientsBeside?: string } = {}): Promise<never> {
  if (JOB_COMMANDS.has(process.argv[2])) leavePipesBlocking()
  // Loaded afterwards, because from Node 22 on, importing some built-in modules already opens `process.stderr`.
  const { runAndExit } = await import('./command-line.js')
  return runAndExit(clientsBeside)
}
