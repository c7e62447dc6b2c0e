import { describe, expect, it } from 'vitest'
import type { RestingSubject, SampledSubject, Samples } from '../harness/benchmark.js'
import { orderOf } from '../harness/order.js'
import { runRounds } from '../harness/rounds.js'

describe('the order of runs', () => {
  it('is turned round every second round', () => {
    expect([0, 1, 2, 3].map((round) => orderOf(['a', 'b', 'c'], round).join(''))).toEqual(['abc', 'cba', 'abc', 'cba'])
  })

  it('leaves the list of subjects as it is', () => {
    const subjects = ['a', 'b']
    orderOf(subjects, 1)
    expect(subjects).toEqual(['a', 'b'])
  })
})

describe('a run in rounds', () => {
  const pace = { rounds: 5, seconds: 1, withPeers: false }

  /** Subjects that write down what is done with them. */
  function recorded(names: string[], fails = ''): { benchmark: Samples; log: string[]; lengths: number[] } {
    const log: string[] = []
    const lengths: number[] = []
    const subject = (name: string): SampledSubject => ({
      name,
      isPeer: name === 'peer',
      async run(seconds, defer) {
        defer(() => log.push(`${name} teardown`))
        log.push(`${name} run`)
        lengths.push(seconds)
        if (name === fails) throw new Error(`${name} failed`)
        return { place: log.length }
      },
    })
    return { benchmark: { title: 'x', seconds: 1, subjects: names.map(subject) }, log, lengths }
  }

  it('sets up one subject at a time', async () => {
    const { benchmark, log } = recorded(['a', 'b'])
    await runRounds(benchmark, pace)
    const once = (name: string) => [`${name} run`, `${name} teardown`]
    expect(log.slice(0, 8)).toEqual([...once('a'), ...once('b'), ...once('b'), ...once('a')])
    expect(log).toHaveLength(6 * 2 * 2)
  })

  it('starts resting subjects one at a time, measures them together, and gives them their table', async () => {
    const { benchmark, log } = recorded(['a'])
    const resting = (name: string): RestingSubject => ({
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
    const subjects = [resting('b'), ...benchmark.subjects, resting('c')]
    const { figures } = await runRounds({ ...benchmark, subjects, isSingle: true }, { ...pace, rounds: 1 })
    expect(log.join()).toBe(
      'a run,a teardown,b start,b started,c start,c started,b rest,c rest,b rested,c rested,c teardown,b teardown',
    )
    expect(figures.map(({ row, table }) => `${row} ${table}`)).toEqual(['b at rest', 'a undefined', 'c at rest'])
  })

  it('throws the warm-up away', async () => {
    const { figures } = await runRounds(recorded(['a']).benchmark, pace)
    expect(figures).toEqual([{ row: 'a', column: 'place', unit: '', median: 7, min: 3, max: 11 }])
  })

  it('gives the middle half of 21 rounds as the range', async () => {
    const measured = await runRounds(recorded(['a']).benchmark, { ...pace, rounds: 21 })
    expect(measured).toMatchObject({ rounds: 21, figures: [{ median: 23, min: 13, max: 33 }] })
  })

  it('warms up for two seconds at most, and not for a single sample', async () => {
    const long = recorded(['a'])
    await runRounds(long.benchmark, { ...pace, seconds: 30 })
    expect(long.lengths).toEqual([2, 30, 30, 30, 30, 30])
    const short = recorded(['a'])
    await runRounds(short.benchmark, { ...pace, seconds: 0.5 })
    expect(short.lengths).toEqual(Array(6).fill(0.5))
    const single = recorded(['a'])
    await runRounds({ ...single.benchmark, isSingle: true }, { ...pace, rounds: 1, seconds: 30 })
    expect(single.lengths).toEqual([30])
  })

  it('tears down a subject that failed, and says why', async () => {
    const { benchmark, log } = recorded(['a', 'b'], 'b')
    await expect(runRounds(benchmark, pace)).rejects.toThrow('b failed')
    expect(log.at(-1)).toBe('b teardown')
  })

  it('has other libraries among its subjects where that is asked', async () => {
    const rows = async (withPeers: boolean) =>
      (await runRounds(recorded(['a', 'peer']).benchmark, { ...pace, withPeers })).figures.map(({ row }) => row)
    expect([await rows(false), await rows(true)]).toEqual([['a'], ['a', 'peer']])
  })

  it('compares a peer in the columns that have a direction, and refuses a figure that is no number', async () => {
    const subjects = [
      { name: 'own', run: async () => ({ rate: 5, wait: 5, other: 5 }) },
      { name: 'peer', against: 'own', run: async () => ({ rate: 4, wait: 4, other: 4 }) },
    ]
    const benchmark: Samples = { title: 'x', seconds: 1, better: { rate: 'higher', wait: 'lower' }, subjects }
    const once = { ...pace, rounds: 1 }
    const { figures } = await runRounds(benchmark, once)
    expect(
      figures.filter(({ against }) => against).map(({ row, column, better }) => `${row} ${column} ${better}`),
    ).toEqual(['peer rate higher', 'peer wait lower'])
    const empty = { name: 'own', run: async () => ({ rate: Number.NaN }) }
    await expect(runRounds({ ...benchmark, subjects: [empty] }, once)).rejects.toThrow('own has no number for "rate"')
  })
})
