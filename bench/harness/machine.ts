// Describes the machine that produced a result. Host names and paths are left out, because results may be published.
import { cpus, release, totalmem, type } from 'node:os'

export interface Machine {
  readonly cpu: string
  readonly cores: number
  /** In bytes. */
  readonly memory: number
  readonly os: string
  readonly node: string
}

export function machine(): Machine {
  const cores = cpus()
  return {
    cpu: cores[0]?.model.trim() ?? 'unknown',
    cores: cores.length,
    memory: totalmem(),
    os: `${type()} ${release()}`,
    node: process.version,
  }
}
