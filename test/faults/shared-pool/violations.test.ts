// @module-tag unit
// The shared-pool tests rely on the functions of violations.ts. They must report each kind of violation in the stored
// rows, and accept correct rows.
import { expect, it } from 'vitest'
import { findTakenOverTransactions, findViolations, NO_VIOLATIONS, type Violations, type Write } from './violations.js'

/** The rows that one call has stored. A negative token marks an ordinary transaction, which does not use Holdfast. */
const rows = (token: number, parts = [1, 2, 3], overrides: Partial<Write> = {}): Write[] =>
  parts.map((part) => ({ resource: 1, token, part, ...overrides }))

/** The outcomes of all other calls are unknown. */
const OUTCOMES = { resolved: [2], thrown: [3] }

it.each<[string, Write[][], Partial<Violations>]>([
  ['accepts whole calls in token order, even if their outcome is unknown', [rows(1), rows(2), rows(4)], {}],
  ['accepts an older token on another resource', [rows(2), rows(1, [1, 2, 3], { resource: 2 })], {}],
  ['reports every call that wrote after a newer token', [rows(4), rows(1), rows(2)], { stale: [1, 2] }],
  [
    'reports a call whose last write came after a newer token',
    [rows(1, [1, 2]), rows(2), rows(1, [3])],
    { stale: [1] },
  ],
  ['accepts ordinary transactions in any order', [rows(2), rows(-1), rows(-2)], {}],
  ['reports an ordinary transaction that is stored in part', [rows(2), rows(-1, [1])], { torn: [-1] }],
  ["reports a holder's transaction that is stored in part", [rows(2, [1, 3])], { torn: [2] }],
  ['reports a call that is stored twice', [rows(2), rows(2)], { torn: [2] }],
  ['reports a call in two transactions', [rows(2, [1], { xid: '7' }), rows(2, [2, 3], { xid: '8' })], { torn: [2] }],
  ['reports a call that resolved but has no rows', [rows(1)], { lost: [2] }],
  ['reports a call that threw but has rows', [rows(2), rows(3)], { storedAfterThrow: [3] }],
])('findViolations %s', (_, rowsPerCall, expectedViolations) => {
  expect(findViolations(rowsPerCall.flat(), OUTCOMES)).toEqual({ ...NO_VIOLATIONS, ...expectedViolations })
})

it('findTakenOverTransactions reports an ordinary transaction that a disconnected holder has committed', () => {
  // Holders 1 and 2 each share a transaction id with an ordinary transaction, but only holder 2 was disconnected.
  const writes = [1, 2].flatMap((token) => [
    ...rows(-token, [1], { xid: `${token}` }),
    ...rows(token, [1, 2, 3], { xid: `${token}` }),
  ])

  expect(findTakenOverTransactions(writes, [2])).toEqual([-2])
})
