// The assertions of the conformance suite say what a store should have answered.
import { expect, it } from 'vitest'
import type { LeaseStore } from '../../../src/index.js'
import { memoryStore } from '../../../src/stores/memory/index.js'
import { checkEqual } from '../../../src/testing/conformance/check.js'
import { Watching } from '../../../src/testing/conformance/world.js'
import { VirtualClock } from '../../../src/testing/index.js'

const looping: Record<string, unknown> = {}
looping.self = looping

it.each([
  ['an object instead of a list', {}, [], 'the meta should be [], but is {}'],
  ['a bigint instead of a number', 1n, 1, 'the meta should be 1, but is 1n'],
  ['a value that contains itself', looping, null, 'the meta should be null, but is [object Object]'],
])('%s fails with both values', (_, actual, expected, message) => {
  expect(() => checkEqual(actual, expected, 'the meta')).toThrow(message)
})

it('a watch that fails keeps its error and the value of its last wake-up', async () => {
  const [error, turn] = [new Error('mine'), { token: 1 }]
  async function* watch() {
    yield turn
    throw error
  }
  const watching = new Watching({ ...memoryStore(), watch } as unknown as LeaseStore, 'k', 'c')
  await new VirtualClock().settle()
  expect(watching).toMatchObject({ ended: true, wakeUps: 1, turn, error })
})
