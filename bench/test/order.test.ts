// @module-tag isolated
// Benchmarks that take one sample of each subject per round. To keep the comparison fair, the harness alternates the
// order of the subjects, runs them one at a time, and discards a warm-up round.
import { describe, expect, it } from 'vitest'
import type { RestingSubject, SampledSubject, Samples } from '../harness/benchmark.js'
import { orderOf } from '../harness/order.js'
import { runRounds } from '../harness/rounds.js'

describe('orderOf', () => {
  it('reverses the order of the subjects in every second round', () => {
    const orders = [0, 1, 2, 3].map((round) => orderOf(['a', 'b', 'c'], round).join(''))

    expect(orders).toEqual(['abc', 'cba', 'abc', 'cba'])
  })

  it('does not modify the list of subjects', () => {
    const subjects = ['a', 'b']

    orderOf(subjects, 1)

    expect(subjects).toEqual(['a', 'b'])
  })
})

describe('runRounds', () => {
  const pace = { rounds: 5, seconds: 1, withPeers: false }

  /**
   * Creates a benchmark whose subjects log each run and teardown. A run's sample is its position in the log, so a lone
   * subject reports 1 in the warm-up, and then 3, 5, 7 and so on. A subject named 'peer' counts as another library.
   */
  function createLoggingBenchmark(
    names: string[],
    failingName = '',
  ): { benchmark: Samples; log: string[]; runSeconds: number[] } {
    const log: string[] = []
    const runSeconds: number[] = []
    const createSubject = (name: string): SampledSubject => ({
      name,
      isPeer: name === 'peer',
      async run(seconds, defer) {
        defer(() => log.push(`${name} teardown`))
        log.push(`${name} run`)
        runSeconds.push(seconds)
        if (name === failingName) throw new Error(`${name} failed`)
        return { place: log.length }
      },
    })
    return { benchmark: { title: 'x', seconds: 1, subjects: names.map(createSubject) }, log, runSeconds }
  }

  it('tears down each subject before it runs the next', async () => {
    const { benchmark, log } = createLoggingBenchmark(['a', 'b'])

    await runRounds(benchmark, pace)

    const fullRun = (name: string) => [`${name} run`, `${name} teardown`]
    expect(log.slice(0, 8)).toEqual([...fullRun('a'), ...fullRun('b'), ...fullRun('b'), ...fullRun('a')])
    expect(log).toHaveLength(6 * 2 * 2) // 6 rounds including the warm-up, 2 subjects, 2 entries per run
  })

  it('starts resting subjects one at a time, measures them concurrently, and reports them in their table', async () => {
    const { benchmark, log } = createLoggingBenchmark(['a'])
    // Both steps yield between their two log entries, so the log shows whether two subjects overlap.
    const createRestingSubject = (name: string): RestingSubject => ({
      name,
      table: 'at rest',
      async start(defer) {
        defer(() => log.push(`${name} teardown`))
        log.push(`${name} start`)
        await Promise.resolve()
        log.push(`${name} started`)
        return async (seconds) => {
          log.push(`${name} rest`)
          await Promise.resolve()
          log.push(`${name} rested`)
          return { seconds }
        }
      },
    })
    const subjects = [createRestingSubject('b'), ...benchmark.subjects, createRestingSubject('c')]

    const { figures } = await runRounds({ ...benchmark, subjects, isSingle: true }, { ...pace, rounds: 1 })

    expect(log.join()).toBe(
      'a run,a teardown,b start,b started,c start,c started,b rest,c rest,b rested,c rested,c teardown,b teardown',
    )
    expect(figures.map(({ row, table }) => `${row} ${table}`)).toEqual(['b at rest', 'a undefined', 'c at rest'])
  })

  it('leaves the sample of the warm-up out of the figures', async () => {
    const { figures } = await runRounds(createLoggingBenchmark(['a']).benchmark, pace)

    // The warm-up's sample is 1, and the five counted samples are 3 to 11.
    expect(figures).toEqual([{ row: 'a', column: 'place', unit: '', median: 7, min: 3, max: 11 }])
  })

  it('reports the middle half of 21 rounds as the range', async () => {
    const measured = await runRounds(createLoggingBenchmark(['a']).benchmark, { ...pace, rounds: 21 })

    // The samples are 3 to 43, and the range leaves out five at each end.
    expect(measured).toMatchObject({ rounds: 21, figures: [{ median: 23, min: 13, max: 33 }] })
  })

  it('warms up for at most two seconds, and not at all if the benchmark takes a single sample', async () => {
    const long = createLoggingBenchmark(['a'])
    await runRounds(long.benchmark, { ...pace, seconds: 30 })
    expect(long.runSeconds).toEqual([2, 30, 30, 30, 30, 30])

    const short = createLoggingBenchmark(['a'])
    await runRounds(short.benchmark, { ...pace, seconds: 0.5 })
    expect(short.runSeconds).toEqual(Array(6).fill(0.5))

    const single = createLoggingBenchmark(['a'])
    await runRounds({ ...single.benchmark, isSingle: true }, { ...pace, rounds: 1, seconds: 30 })
    expect(single.runSeconds).toEqual([30])
  })

  it('tears down a subject that throws, and rejects with its error', async () => {
    const { benchmark, log } = createLoggingBenchmark(['a', 'b'], 'b')

    await expect(runRounds(benchmark, pace)).rejects.toThrow('b failed')

    expect(log.at(-1)).toBe('b teardown')
  })

  it('measures other libraries only if withPeers is set', async () => {
    const measuredRows = async (withPeers: boolean) => {
      const { figures } = await runRounds(createLoggingBenchmark(['a', 'peer']).benchmark, { ...pace, withPeers })
      return figures.map(({ row }) => row)
    }

    expect(await measuredRows(false)).toEqual(['a'])
    expect(await measuredRows(true)).toEqual(['a', 'peer'])
  })

  it('compares a peer only in columns that say which direction is better, and rejects a NaN sample', async () => {
    const subjects = [
      { name: 'own', run: async () => ({ rate: 5, wait: 5, other: 5 }) },
      { name: 'peer', against: 'own', run: async () => ({ rate: 4, wait: 4, other: 4 }) },
    ]
    const benchmark: Samples = { title: 'x', seconds: 1, better: { rate: 'higher', wait: 'lower' }, subjects }
    const oneRound = { ...pace, rounds: 1 }

    const { figures } = await runRounds(benchmark, oneRound)
    const comparedFigures = figures.filter(({ against }) => against)
    expect(comparedFigures.map(({ row, column, better }) => `${row} ${column} ${better}`)).toEqual([
      'peer rate higher',
      'peer wait lower',
    ])

    const nanSubject = { name: 'own', run: async () => ({ rate: Number.NaN }) }
    await expect(runRounds({ ...benchmark, subjects: [nanSubject] }, oneRound)).rejects.toThrow(
      'own has no number for "rate"',
    )
  })
})
