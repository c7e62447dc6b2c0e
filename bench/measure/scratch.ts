// Files that last as long as a subject.
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { Defer } from '../harness/benchmark.js'

/** The path of a file in a new folder. */
export function scratchFile(defer: Defer): string {
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-bench-'))
  defer(() => rmSync(folder, { recursive: true, force: true }))
  return join(folder, 'bench.db')
}
