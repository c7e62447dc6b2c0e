// Measures what cannot be sliced: a warm-up round that is thrown away, then one sample of each subject in each round.
import type { Pace, Sample, Samples } from './benchmark.js'
import { withCleanups } from './cleanups.js'
import { collectGarbage } from './heap.js'
import { orderOf } from './order.js'
import { type Figure, type Measured, ranked } from './result.js'
import { spread } from './statistics.js'

/** The longest sample of the warm-up. */
const WARM_UP_SECONDS = 2

export async function runRounds(benchmark: Samples, pace: Pace): Promise<Measured> {
  const { rounds, seconds, withPeers, onProgress } = pace
  const subjects = benchmark.subjects
    .filter(({ isPeer }) => withPeers || !isPeer)
    .map((subject) => ({ subject, samples: [] as Sample[] }))
  const first = benchmark.isSingle ? 1 : 0
  for (let round = first; round <= rounds; round++) {
    onProgress?.(round === 0 ? 'warm-up' : `round ${round} of ${rounds}`)
    for (const { subject, samples } of orderOf(subjects, round - first)) {
      collectGarbage() // A subject must not pay for the garbage of the previous one.
      const length = round === 0 ? Math.min(seconds, WARM_UP_SECONDS) : seconds
      const sample = await withCleanups((defer) => subject.run(length, defer))
      if (round > 0) samples.push(sample)
    }
  }
  const figures = subjects.flatMap(({ subject, samples }) => figuresOf(subject.name, samples))
  const against = new Map(benchmark.subjects.map((subject) => [subject.name, subject.against]))
  return {
    figures: figures.map((one) => ranked(one, figures, against.get(one.row), benchmark.better?.[one.column])),
    notes: [],
  }
}

function figuresOf(row: string, samples: readonly Sample[]): Figure[] {
  return Object.keys(samples[0] ?? {}).map((column) => {
    const values = samples.map((sample) => sample[column] ?? Number.NaN)
    if (!values.every(Number.isFinite)) throw new Error(`${row} has no number for "${column}": ${values.join(', ')}`)
    return { row, column, unit: '', ...spread(values) }
  })
}
