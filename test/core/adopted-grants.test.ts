// Which grants a fence treats as adopted. test/stores/shared/sql/guard-cases.ts shows that their transactions take turns.
import { expect, it } from 'vitest'
import { isAdopted, markAdopted, RECENT_ADOPTIONS_MAX } from '../../src/core/adopted-grants.js'

it('a copy of an adopted grant is adopted, but a later lease on its key is not', () => {
  const grant = { key: 'copied cart', claim: 'first' }

  markAdopted(grant)

  expect(isAdopted({ ...grant })).toBe(true)
  expect(isAdopted({ ...grant, claim: 'second' })).toBe(false)
})

it('after many other adoptions, a grant is still adopted, but its copy is forgotten to bound the memory', () => {
  const grant = { key: 'old cart', claim: 'first' }
  markAdopted(grant)

  for (let i = 0; i < RECENT_ADOPTIONS_MAX; i++) markAdopted({ key: 'other cart', claim: String(i) })

  expect(isAdopted(grant)).toBe(true)
  expect(isAdopted({ ...grant })).toBe(false)
})
