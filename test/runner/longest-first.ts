// Starts the longest test files first, so that no worker runs one of them alone at the end.
import { createHash } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { relative } from 'node:path'
import { BaseSequencer, type TestSpecification } from 'vitest/node'
import { ROOT } from './projects.js'

/** The duration of each long file. `npm test -- --full --record` updates the list. */
const SECONDS_BY_FILE: Record<string, number> = JSON.parse(
  readFileSync(new URL('seconds.json', import.meta.url), 'utf8'),
)

export class LongestFirst extends BaseSequencer {
  /** Assigns the sorted files to the shards round-robin, so that the shards take about equally long. */
  override async shard(files: TestSpecification[]): Promise<TestSpecification[]> {
    const { index, count } = this.ctx.config.shard ?? { index: 1, count: 1 }
    // A MySQL suite is in two projects, and all machines must agree on the order of its two runs.
    const byProject = (await this.sort(files)).sort((a, b) => a.project.name.localeCompare(b.project.name, 'en'))
    return byProject.filter((_, position) => position % count === index - 1)
  }

  override async sort(files: TestSpecification[]): Promise<TestSpecification[]> {
    // Vitest keeps a shared worker, and the modules that it has imported, only if the next file can share it too.
    const sharesWorker = ({ project }: TestSpecification) => Number(!project.config.isolate)
    const seconds = ({ moduleId }: TestSpecification) => SECONDS_BY_FILE[relative(ROOT, moduleId)] ?? 0
    // The other files are shuffled, because files of one kind would all need the CPU at the same moments.
    const hash = ({ moduleId }: TestSpecification) =>
      createHash('sha256').update(relative(ROOT, moduleId)).digest().readUInt32BE()
    return [...files].sort((a, b) => sharesWorker(a) - sharesWorker(b) || seconds(b) - seconds(a) || hash(a) - hash(b))
  }
}
