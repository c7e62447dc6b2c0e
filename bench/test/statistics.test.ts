import { describe, expect, it } from 'vitest'
import { fairness, percentile, spread, spreadOfRounds } from '../harness/statistics.js'

describe('spread', () => {
  it('takes the middle of an odd count, by value and not by place or text', () => {
    expect(spread([100, 9, 20])).toEqual({ median: 20, min: 9, max: 100 })
  })

  it('takes the mean of the two in the middle of an even count', () => {
    expect(spread([4, 1, 2, 10])).toEqual({ median: 3, min: 1, max: 10 })
  })

  it('leaves its input as it is, and refuses an empty one', () => {
    const values = [3, 1, 2]
    spread(values)
    expect(values).toEqual([3, 1, 2])
    expect(() => spread([])).toThrow(RangeError)
  })
})

describe('the spread of rounds', () => {
  it('has the median of all turns, and the range of the medians of the rounds', () => {
    expect(
      spreadOfRounds([
        [1, 2, 90],
        [3, 4, 5],
        [0, 7, 8],
      ]),
    ).toEqual({ median: 4, min: 2, max: 7 })
  })

  it('has the middle half as its range from 21 rounds on', () => {
    const shuffled = (count: number) => Array.from({ length: count }, (_, i) => [((i * 11) % count) + 1])
    expect(spreadOfRounds(shuffled(21))).toEqual({ median: 11, min: 6, max: 16 })
    expect(spreadOfRounds(shuffled(20))).toEqual({ median: 10.5, min: 1, max: 20 })
  })
})

describe('percentile', () => {
  it('is the nearest rank', () => {
    const values = Array.from({ length: 100 }, (_, i) => 100 - i)
    expect([0.5, 0.99, 1].map((share) => percentile(values, share))).toEqual([50, 99, 100])
    expect(percentile([], 0.99)).toBe(0)
  })
})

describe('fairness', () => {
  it('is 1 for equal shares, and a quarter when one of four has everything', () => {
    expect([fairness([7, 7, 7, 7]), fairness([9, 0, 0, 0])]).toEqual([1, 0.25])
  })
})
