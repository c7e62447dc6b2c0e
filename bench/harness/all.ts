// Runs several benchmarks, each in a process of its own: a benchmark that fails or hangs does not stop the others.
import { spawnSync } from 'node:child_process'

/** Returns the names of the benchmarks that failed. `argsOf` gives the arguments of Node. */
export function runEach(names: readonly string[], argsOf: (name: string) => string[], limitMs?: number): string[] {
  return names.filter((name) => {
    const { status } = spawnSync(process.execPath, argsOf(name), { stdio: 'inherit', timeout: limitMs })
    return status !== 0
  })
}
