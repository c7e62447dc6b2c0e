// Every pair of the cache's options and features keeps the cache's promises. HOLDFAST_SOAK=1 adds seeds and load.
import { expect, it } from 'vitest'
import { captureWarnings } from '../../core/capture-warnings.js'
import { pairs, REJECTED_PAIRS, WARNED_PAIRS } from './features.js'
import { simulatePair } from './pairs.js'

const SOAK = process.env.HOLDFAST_SOAK === '1'
const SEEDS = SOAK ? 5 : 1
const READ_EVERY_MS = SOAK ? 50 : 250

it.each(pairs.map((pair, index) => [pair.join(' + '), pair, index] as const))(
  'the pair %s works while healthy, in an outage and in a deploy, or is rejected',
  async (name, pair, index) => {
    if (REJECTED_PAIRS.includes(name))
      return expect(simulatePair(pair, 0, READ_EVERY_MS)).rejects.toThrow('cannot be used with')
    const printed = captureWarnings()
    for (let seed = index; seed < index + SEEDS; seed++) {
      const { violations, checkedReads } = await simulatePair(pair, seed, READ_EVERY_MS)
      expect(violations.length, `seed ${seed}: ${violations[0]}`).toBe(0)
      expect(checkedReads).toBeGreaterThan(30)
    }
    expect(printed.slice(0, 1)).toEqual(WARNED_PAIRS.includes(name) ? [expect.stringContaining('has no effect')] : [])
  },
)
