// @module-tag isolated
// @module-tag soak/mutants
// Runs the known failures of lock libraries that need only one process. Holdfast must pass each case, and the naive
// client must fail it, which shows that the case can detect the mistake.
import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest'
import { createLeases, type LeaseStore } from '../../../src/index.js'
import { seededRandom } from '../../../src/testing/index.js'
import { createNaive } from '../naive-client.js'
import { createCaseFixture, type TimeControl } from './case.js'
import { inputCases, setTimerCounter } from './input.js'
import { renewalCases } from './renewal.js'

const cases = [...inputCases, ...renewalCases]

const time: TimeControl = {
  advance: async (ms) => void (await vi.advanceTimersByTimeAsync(ms)),
  stepWall: (ms) => void vi.setSystemTime(Date.now() + ms),
}

describe('known failures of lock libraries', () => {
  beforeEach(() => {
    vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'setInterval', 'clearInterval', 'Date', 'performance'] })
    setTimerCounter(() => vi.getTimerCount())
  })
  afterEach(() => void vi.useRealTimers())

  let seed = 0
  const createHoldfastClient = (store: LeaseStore) =>
    createLeases({ store, closeStore: false, random: seededRandom(++seed) })
  const createNaiveClient = (store: LeaseStore) => createNaive({ store, onLost: () => {} })

  for (const { title, run, naiveFailure } of cases) {
    it(title, () => run(createCaseFixture(createHoldfastClient, time)))

    it(`a naive client fails: ${title}`, { tags: 'soak-only' }, async () => {
      await expect(run(createCaseFixture(createNaiveClient, time))).rejects.toThrow(naiveFailure)
    })
  }
})
