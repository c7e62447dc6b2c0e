// Gets a verdict from a child process. Each test of a library has its own process, so that a library that crashes, or
// leaves timers running, cannot affect another result.
import { execFile } from 'node:child_process'
import { promisify } from 'node:util'
import { fastStartEnv } from '../../test/runner/fast-start.js'
import { fail, type Verdict } from './fault.js'

/** A last resort for a stuck process. The tests have much shorter timeouts of their own. */
const PROCESS_TIMEOUT_MS = 120_000

/** Call this in the child process. It prints the verdict as one line of JSON, and exits. */
export function printVerdict(runTest: () => Promise<Verdict>): void {
  // An 'exit' listener stops the servers, and Node would skip it if a signal itself killed this process.
  for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, () => process.exit(1))

  // The tests handle their own promises, so an unhandled rejection is the library's.
  const crash = new Promise<Verdict>((resolve) => {
    process.on('unhandledRejection', (error) => {
      const [summary] = String(error).split(/\.?\n|\. |\.$/)
      resolve(fail(`an unhandled rejection would end the process (${summary})`))
    })
  })

  Promise.race([runTest(), crash]).then(
    (verdict) => process.stdout.write(`\n${JSON.stringify(verdict)}\n`, () => process.exit(0)),
    (error: unknown) => {
      console.error(error)
      process.exit(1)
    },
  )
}

/** Runs a program that calls `printVerdict`. Rejects if it ends without a verdict, which is never a library's grade. */
export async function readVerdict(program: string, args: readonly string[], signal?: AbortSignal): Promise<Verdict> {
  const { stdout } = await promisify(execFile)(process.execPath, [program, ...args], {
    env: { ...process.env, ...fastStartEnv() },
    timeout: PROCESS_TIMEOUT_MS,
    ...(signal && { signal }),
  })
  const lastLine = stdout.trimEnd().split('\n').at(-1) ?? ''
  if (!lastLine.startsWith('{')) throw new Error(`no verdict for ${args.join(' ')}`)
  return JSON.parse(lastLine) as Verdict
}
