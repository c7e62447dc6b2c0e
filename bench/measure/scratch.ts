// Provides temporary database files, which the subject's cleanup deletes.
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { Defer } from '../harness/benchmark.js'

/** Returns a file path in a new temporary folder. */
export function scratchFile(defer: Defer): string {
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-bench-'))
  defer(() => rmSync(folder, { recursive: true, force: true }))
  return join(folder, 'bench.db')
}
