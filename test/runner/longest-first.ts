// Starts the longest test files first, so that no worker runs one of them alone at the end.
import { readFileSync, statSync } from 'node:fs'
import { relative } from 'node:path'
import { BaseSequencer, type TestSpecification } from 'vitest/node'
import { ROOT } from './projects.js'

/** The seconds of the long files; `npm test -- --record` writes them. Other files follow in the order of their size. */
const SECONDS: Record<string, number> = JSON.parse(readFileSync(new URL('seconds.json', import.meta.url), 'utf8'))

export class LongestFirst extends BaseSequencer {
  override async sort(files: TestSpecification[]): Promise<TestSpecification[]> {
    const seconds = ({ moduleId }: TestSpecification) => SECONDS[relative(ROOT, moduleId)] ?? 0
    const size = ({ moduleId }: TestSpecification) => statSync(moduleId).size
    return [...files].sort((a, b) => seconds(b) - seconds(a) || size(b) - size(a))
  }
}
