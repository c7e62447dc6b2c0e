// How `fenced` treats the result of its `admit` hook.
import { expect, it } from 'vitest'
import { fenced, formatGrant } from '../../src/http/index.js'

it.each([
  [undefined, 200, 1],
  [true, 200, 1],
  [false, 412, 0],
])('if admit returns %s, fenced responds with %i', async (result, status, expectedRuns) => {
  const headers = { 'fencing-grant': formatGrant({ key: 'a', token: 7, claim: 'claim', holder: '' }) }
  let runs = 0
  const handler = fenced({ key: () => 'a', admit: async () => result })(() => Response.json(++runs))

  const response = await handler(new Request('http://shop.test', { headers }))

  expect(response.status).toBe(status)
  expect(runs).toBe(expectedRuns)
})
