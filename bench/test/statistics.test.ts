// @module-tag unit
// The statistics behind the published benchmark figures: medians with their ranges, percentiles and fairness.
import { describe, expect, it } from 'vitest'
import { fairness, percentile, spread, spreadOfRounds } from '../harness/statistics.js'

describe('spread', () => {
  it('the median of an odd count is the middle value in numeric order', () => {
    // The middle would be 9 without sorting, and the minimum would be 100 if the values were sorted as strings.
    expect(spread([100, 9, 20])).toEqual({ median: 20, min: 9, max: 100 })
  })

  it('the median of an even count is the mean of the two middle values', () => {
    expect(spread([4, 1, 2, 10])).toEqual({ median: 3, min: 1, max: 10 })
  })

  it('does not reorder its input, and rejects an empty list', () => {
    const values = [3, 1, 2]
    spread(values)
    expect(values).toEqual([3, 1, 2])

    expect(() => spread([])).toThrow(RangeError)
  })
})

describe('spreadOfRounds', () => {
  it('takes the median over all samples, and the range over the medians of the rounds', () => {
    const rounds = [
      [1, 2, 90],
      [3, 4, 5],
      [0, 7, 8],
    ]

    expect(spreadOfRounds(rounds)).toEqual({ median: 4, min: 2, max: 7 })
  })

  it('narrows the range to the middle half with 21 rounds, but not with 20', () => {
    // One sample per round: the numbers 1 to `count`, shuffled by a step of 11, which is coprime to both counts.
    const shuffledRounds = (count: number) => Array.from({ length: count }, (_, i) => [((i * 11) % count) + 1])

    expect(spreadOfRounds(shuffledRounds(21))).toEqual({ median: 11, min: 6, max: 16 })
    expect(spreadOfRounds(shuffledRounds(20))).toEqual({ median: 10.5, min: 1, max: 20 })
  })
})

describe('percentile', () => {
  it('returns the value at the nearest rank, or 0 for an empty list', () => {
    const descending = Array.from({ length: 100 }, (_, i) => 100 - i)

    expect(percentile(descending, 0.5)).toBe(50)
    expect(percentile(descending, 0.99)).toBe(99)
    expect(percentile(descending, 1)).toBe(100)
    expect(percentile([], 0.99)).toBe(0)
  })
})

describe('fairness', () => {
  it('is 1 for equal shares, and 0.25 if one of four gets everything', () => {
    expect(fairness([7, 7, 7, 7])).toBe(1)
    expect(fairness([9, 0, 0, 0])).toBe(0.25)
  })
})
