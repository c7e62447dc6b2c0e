// The logic that all fences share: which tokens they admit, and how they validate and sort grants.
import { expect, it } from 'vitest'
import { admits, checkAndSortGrants, resolveResource } from '../../src/fence/fence.js'
import type { Grant } from '../../src/protocol/contract.js'
import { createClientFixture } from '../locks/fixture.js'

const grant: Grant = { key: 'k', token: 1, claim: 'a', holder: 'test' }
const invalidArgument = (option: string) => expect.objectContaining({ name: 'InvalidArgumentError', option })

it('a fence that has stored no token admits the first write', () => {
  expect(admits(undefined, grant)).toBe(true)
})

it.each([
  [6, 'b', true],
  [5, 'a', true],
  [5, 'b', false],
  [4, 'a', false],
])('after token 5 of claim a, a fence admits token %i of claim %s: %s', (token, claim, isAdmitted) => {
  expect(admits({ token: 5, claim: 'a' }, { token, claim })).toBe(isAdmitted)
})

it.each<[string, unknown]>([
  ['grant', null],
  ['grant', 'k'],
  ['grant.key', { ...grant, key: '' }],
  ['grant.token', { ...grant, token: 0 }],
  ['grant.token', { ...grant, token: 1.5 }],
  ['grant.claim', { ...grant, claim: '' }],
  ['grant.claim', { ...grant, claim: 7 }],
  ['grant.limit', { ...grant, limit: 2 }],
])('a fence rejects the invalid %s in %j, even if a valid grant precedes it', (option, invalidGrant) => {
  expect(() => checkAndSortGrants([grant, invalidGrant as Grant])).toThrow(invalidArgument(option))
})

it('a fence advises passing lease.grant only if it was given a lease', async () => {
  const lease = await createClientFixture().client().acquire('k')

  expect(() => checkAndSortGrants([lease as never])).toThrow('pass lease.grant')
  expect(() => checkAndSortGrants([{ ...grant, claim: '' }])).toThrow('must be a non-empty string; got')
})

it('a fence rejects an empty resource and a misspelt option', () => {
  expect(() => resolveResource(grant, { resource: '' })).toThrow(invalidArgument('resource'))
  expect(() => resolveResource(grant, { resuorce: 'orders' } as never)).toThrow('resuorce')
})

it('the resource option is accepted with one grant, and rejected with several', () => {
  expect(checkAndSortGrants(grant, { resource: 'orders' })).toEqual([grant])
  expect(() => checkAndSortGrants([grant, { ...grant, key: 'other' }], { resource: 'orders' })).toThrow(
    invalidArgument('resource'),
  )
})

it('grants are sorted by key, and those of one key keep their order', () => {
  const grants = ['b', 'c', 'a', 'b'].map((key, i) => ({ ...grant, key, token: i + 1 }))

  expect(checkAndSortGrants(grants).map(({ key, token }) => key + token)).toEqual(['a3', 'b1', 'b4', 'c2'])
})

it('an empty list of grants is rejected, because it would fence nothing', () => {
  expect(() => checkAndSortGrants([])).toThrow('must be a grant, or a non-empty array of grants')
})
