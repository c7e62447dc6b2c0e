// Runs the cases that fit into one process. The client passes each, and the naive client fails each.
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

describe('cases', () => {
  beforeEach(() => {
    vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'setInterval', 'clearInterval', 'Date', 'performance'] })
    setTimerCounter(() => vi.getTimerCount())
  })
  afterEach(() => void vi.useRealTimers())

  let seed = 0
  const client = (store: LeaseStore) => createLeases({ store, closeStore: false, random: seededRandom(++seed) })
  const naive = (store: LeaseStore) => createNaive({ store, onLost: () => {} })

  for (const { title, run, naive: why } of cases) {
    it(title, () => run(createCaseFixture(client, time)))

    it(`a naive client fails: ${title}`, async () => {
      await expect(run(createCaseFixture(naive, time))).rejects.toThrow(why)
    })
  }
})
