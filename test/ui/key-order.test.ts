// @module-tag unit
// The order of keys in the web UI.
import fc from 'fast-check'
import { expect, it } from 'vitest'
import { compareKeys } from '../../src/ui/key-order.js'

it('numbers in keys are sorted by their value', () => {
  const sorted = ['a', 'a:1', 'a:1:x', 'a:1x', 'a:2', 'a:10', 'a:10:2', 'a:10:11', 'a:100', 'a:x', 'b']

  expect([...sorted].reverse().sort(compareKeys)).toEqual(sorted)
})

it('the order of any keys does not depend on the order in which the store lists them', () => {
  const key = fc.string({ unit: fc.constantFrom(...'019-:a'), maxLength: 5 })

  fc.assert(
    fc.property(fc.array(key), (keys) => {
      expect([...keys].reverse().sort(compareKeys)).toEqual([...keys].sort(compareKeys))
    }),
    { numRuns: 2_000 },
  )
})
