// `StoreError.permanent` and its deprecated alias, `lasting`, always have the same value.
import { expect, it } from 'vitest'
import { StoreError } from '../../src/index.js'

it.each([
  [{ permanent: true }, true],
  [{ lasting: true }, true],
  [{}, false],
])('a StoreError created with %o has permanent and lasting set to %s', (options, expected) => {
  const error = new StoreError('denied', { outcome: 'none', ...options })

  expect(error.permanent).toBe(expected)
  expect(error.lasting).toBe(expected)
})
