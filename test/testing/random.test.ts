// `seededRandom` gives the same values for the same seed, so that a run can be repeated, and spreads them evenly.
import { expect, it } from 'vitest'
import { seededRandom } from '../../src/testing/index.js'

it('seededRandom gives the same values for the same seed, and different values for another seed', () => {
  const drawValues = (seed: number) => {
    const random = seededRandom(seed)
    return [random.claim(), random.unit(), random.claim(), random.unit()]
  }

  expect(drawValues(7)).toEqual(drawValues(7))
  expect(drawValues(7)).not.toEqual(drawValues(8))
  expect(drawValues(7)).not.toEqual(drawValues(7 + 2 ** 32)) // the seed is not truncated to 32 bits
})

it('seededRandom spreads numbers evenly over [0, 1), and repeats no claim in 10,000 draws', () => {
  const random = seededRandom(1)
  const buckets = new Array<number>(10).fill(0)
  const claims = new Set<string>()

  for (let i = 0; i < 10_000; i++) {
    const unit = random.unit()
    expect(unit >= 0 && unit < 1, `${unit} is in [0, 1)`).toBe(true)
    const bucketIndex = Math.floor(unit * 10)
    buckets[bucketIndex] = (buckets[bucketIndex] ?? 0) + 1
    claims.add(random.claim())
  }

  expect(claims.size).toBe(10_000)
  // Each bucket is within 20% of its share of the draws.
  for (const count of buckets) expect(Math.abs(count - 1_000)).toBeLessThan(200)
})
