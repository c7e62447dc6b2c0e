// Runs the benchmarks that cannot be split into time slices. After a warm-up round, which is discarded, it takes one
// sample of each subject in each round.
import type { Pace, Sample, Samples } from './benchmark.js'
import { withCleanups } from './cleanups.js'
import { collectGarbage } from './heap.js'
import { orderOf } from './order.js'
import { comparisonFields, type Figure, type Measured } from './result.js'
import { spreadOfRounds } from './statistics.js'

type Subject = Samples['subjects'][number]

/** The maximum duration of a warm-up sample. */
const WARM_UP_SECONDS = 2

export async function runRounds(benchmark: Samples, pace: Pace): Promise<Measured> {
  const { rounds, seconds, withPeers, onProgress } = pace
  const subjects = benchmark.subjects.filter(({ isPeer }) => withPeers || !isPeer)

  const countedRounds: Map<Subject, Sample>[] = []
  // Round 0 is the warm-up, which a single-sample benchmark skips.
  const firstRound = benchmark.isSingle ? 1 : 0
  for (let round = firstRound; round <= rounds; round++) {
    onProgress?.(round === 0 ? 'warm-up' : `round ${round} of ${rounds}`)
    const sampleSeconds = round === 0 ? Math.min(seconds, WARM_UP_SECONDS) : seconds
    const sampled = await runRound(orderOf(subjects, round - firstRound), sampleSeconds)
    if (round > 0) countedRounds.push(sampled)
  }

  const figures = subjects.flatMap((subject) =>
    buildFigures(
      subject,
      countedRounds.map((samples) => samples.get(subject) ?? {}),
      benchmark.better,
    ),
  )
  return { rounds, figures, notes: [] }
}

async function runRound(subjects: readonly Subject[], seconds: number): Promise<Map<Subject, Sample>> {
  const samples = new Map<Subject, Sample>()
  for (const subject of subjects.filter((subject) => 'run' in subject)) {
    collectGarbage() // A subject must not pay for the garbage of the previous one.
    samples.set(subject, await withCleanups((defer) => subject.run(seconds, defer)))
  }

  // Subjects that measure their idle cost start one at a time, and then share the same idle period.
  await withCleanups(async (defer) => {
    const started = []
    for (const subject of subjects)
      if ('start' in subject) started.push({ subject, measureIdle: await subject.start(defer) })
    await Promise.all(started.map(async ({ subject, measureIdle }) => samples.set(subject, await measureIdle(seconds))))
  })
  return samples
}

function buildFigures(
  { name: row, table, against }: Subject,
  samples: readonly Sample[],
  better: Samples['better'],
): Figure[] {
  return Object.keys(samples[0] ?? {}).map((column) => {
    const values = samples.map((sample) => sample[column] ?? Number.NaN)
    if (!values.every(Number.isFinite)) throw new Error(`${row} has no number for "${column}": ${values.join(', ')}`)
    const spread = spreadOfRounds(values.map((value) => [value]))
    return {
      ...(table !== undefined && { table }),
      row,
      column,
      unit: '',
      ...spread,
      ...comparisonFields(against, better?.[column]),
    }
  })
}
