// Measures what cannot be sliced: a warm-up round that is thrown away, then one sample of each subject in each round.
import type { Pace, Sample, Samples } from './benchmark.js'
import { withCleanups } from './cleanups.js'
import { collectGarbage } from './heap.js'
import { orderOf } from './order.js'
import { compared, type Figure, type Measured } from './result.js'
import { spreadOfRounds } from './statistics.js'

type Subject = Samples['subjects'][number]

/** The longest sample of the warm-up. */
const WARM_UP_SECONDS = 2

export async function runRounds(benchmark: Samples, pace: Pace): Promise<Measured> {
  const { rounds, seconds, withPeers, onProgress } = pace
  const subjects = benchmark.subjects.filter(({ isPeer }) => withPeers || !isPeer)
  const counted: Map<Subject, Sample>[] = []
  const first = benchmark.isSingle ? 1 : 0
  for (let round = first; round <= rounds; round++) {
    onProgress?.(round === 0 ? 'warm-up' : `round ${round} of ${rounds}`)
    const length = round === 0 ? Math.min(seconds, WARM_UP_SECONDS) : seconds
    const sampled = await runRound(orderOf(subjects, round - first), length)
    if (round > 0) counted.push(sampled)
  }
  const figures = subjects.flatMap((subject) =>
    figuresOf(
      subject,
      counted.map((samples) => samples.get(subject) ?? {}),
      benchmark.better,
    ),
  )
  return { rounds, figures, notes: [] }
}

async function runRound(subjects: readonly Subject[], seconds: number): Promise<Map<Subject, Sample>> {
  const samples = new Map<Subject, Sample>()
  for (const subject of subjects.filter((each) => 'run' in each)) {
    collectGarbage() // A subject must not pay for the garbage of the previous one.
    samples.set(subject, await withCleanups((defer) => subject.run(seconds, defer)))
  }
  await withCleanups(async (defer) => {
    const started = []
    for (const subject of subjects) if ('start' in subject) started.push({ subject, rest: await subject.start(defer) })
    await Promise.all(started.map(async ({ subject, rest }) => samples.set(subject, await rest(seconds))))
  })
  return samples
}

function figuresOf(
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
      ...compared(against, better?.[column]),
    }
  })
}
