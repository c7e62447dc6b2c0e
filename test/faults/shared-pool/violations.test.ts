// The judge of the shared pools finds each kind of violation.
import { expect, it } from 'vitest'
import { findTakenOverTransactions, findViolations, NO_VIOLATIONS, type Violations, type Write } from './violations.js'

const call = (token: number, parts = [1, 2, 3], more: Partial<Write> = {}): Write[] =>
  parts.map((part) => ({ resource: 1, token, part, ...more }))

it.each<[string, Write[][], Partial<Violations>]>([
  ['accepts whole calls in order, also of unknown outcome', [call(1), call(2), call(4)], {}],
  ['accepts an older token on another resource', [call(2), call(1, [1, 2, 3], { resource: 2 })], {}],
  ['finds each call after a newer token', [call(4), call(1), call(2)], { late: [1, 2] }],
  ['finds one write after a newer token', [call(1, [1, 2]), call(2), call(1, [3])], { late: [1] }],
  ['accepts ordinary transactions in any order', [call(2), call(-1), call(-2)], {}],
  ['finds half an ordinary transaction', [call(2), call(-1, [1])], { torn: [-1] }],
  ['finds half a transaction', [call(2, [1, 3])], { torn: [2] }],
  ['finds a call that is stored twice', [call(2), call(2)], { torn: [2] }],
  ['finds a call in two transactions', [call(2, [1], { xid: '7' }), call(2, [2, 3], { xid: '8' })], { torn: [2] }],
  ['finds a resolved call without rows', [call(1)], { lost: [2] }],
  ['finds the rows of a function that threw', [call(2), call(3)], { storedAfterThrow: [3] }],
])('the judge of stored rows %s', (_, calls, violations) => {
  expect(findViolations(calls.flat(), { resolved: [2], thrown: [3] })).toEqual({ ...NO_VIOLATIONS, ...violations })
})

it('the judge finds an ordinary transaction that a holder has committed after it lost its connection', () => {
  const writes = [1, 2].flatMap((n) => [...call(-n, [1], { xid: `${n}` }), ...call(n, [1, 2, 3], { xid: `${n}` })])
  expect(findTakenOverTransactions(writes, [2])).toEqual([-2])
})
