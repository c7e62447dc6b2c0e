// Runs several benchmarks, each in a separate process, so that one that fails or hangs does not stop the others.
import { spawnSync } from 'node:child_process'

/** Returns the names of the benchmarks that failed. */
export function runEach(
  names: readonly string[],
  nodeArgsFor: (name: string) => string[],
  timeoutMs?: number,
): string[] {
  return names.filter((name) => {
    const { status } = spawnSync(process.execPath, nodeArgsFor(name), { stdio: 'inherit', timeout: timeoutMs })
    return status !== 0
  })
}
