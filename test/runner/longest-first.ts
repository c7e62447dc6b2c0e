// Starts the longest test files first, so that no worker runs one of them alone at the end.
import { createHash } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { relative } from 'node:path'
import { BaseSequencer, type TestSpecification } from 'vitest/node'
import { ROOT } from './projects.js'

/** The seconds of the long files; `npm test -- --full --record` writes them. */
const SECONDS: Record<string, number> = JSON.parse(readFileSync(new URL('seconds.json', import.meta.url), 'utf8'))

export class LongestFirst extends BaseSequencer {
  override async sort(files: TestSpecification[]): Promise<TestSpecification[]> {
    // Vitest keeps a shared worker, and the modules that it has imported, only if the next file can share it too.
    const shares = ({ project }: TestSpecification) => Number(!project.config.isolate)
    const seconds = ({ moduleId }: TestSpecification) => SECONDS[relative(ROOT, moduleId)] ?? 0
    // The other files are mixed, because files of one kind would all need the processor at the same moments.
    const hash = ({ moduleId }: TestSpecification) =>
      createHash('sha256').update(relative(ROOT, moduleId)).digest().readUInt32BE()
    return [...files].sort((a, b) => shares(a) - shares(b) || seconds(b) - seconds(a) || hash(a) - hash(b))
  }
}
