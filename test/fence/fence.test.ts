// The checks that all fences share.
import { expect, it } from 'vitest'
import { inKeyOrder } from '../../src/fence/fence.js'

it('an empty list of grants is refused, because it would fence nothing', () => {
  expect(() => inKeyOrder([])).toThrow('must be a grant, or a non-empty array of grants')
})
