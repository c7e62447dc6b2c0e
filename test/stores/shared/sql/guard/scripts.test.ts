// @module-tag unit
// Which strings of several statements start or end a transaction. ../script-cases.ts compares that with real servers.
import { describe, expect, it } from 'vitest'
import { hasLaterBoundary } from '../../../../../src/stores/shared/sql/guard/scripts.js'
import { ENDING_SCRIPTS, HARMLESS_SCRIPTS } from '../script-samples.js'

describe.each(['postgres', 'mysql'] as const)('on %s', (dialect) => {
  it.each(ENDING_SCRIPTS[dialect])('%j ends a transaction', (sql) => expect(hasLaterBoundary(sql, dialect)).toBe(true))

  it.each(HARMLESS_SCRIPTS[dialect])('%j ends no transaction', (sql) => {
    expect(hasLaterBoundary(sql, dialect)).toBe(false)
  })

  it.each(["'", "e'", '/*', '-- '])('an unclosed %s hides the rest of a script', (opening) => {
    expect(hasLaterBoundary(`select ${opening}; commit`, dialect)).toBe(false)
  })

  it('a commit is found after a string with millions of escapes', () => {
    expect(hasLaterBoundary(`select e'${"\\';".repeat(3_000_000)}'; commit`, dialect)).toBe(true)
  })
})

it("the blocks of MariaDB's compound statement end no transaction, but a commit in them does", () => {
  const block = (body: string) => `begin not atomic do 1; begin if true then do 2; end if; ${body}; end; end`

  expect(hasLaterBoundary(block('do 3'), 'mysql')).toBe(false)
  expect(hasLaterBoundary(block('commit'), 'mysql')).toBe(true)
})
