// What a task stores of an error.
import { expect, it } from 'vitest'
import { summarizeError } from '../../../src/tasks/health/stored-text.js'

class QueryError extends Error {}
const cyclic = { self: {} }
cyclic.self = cyclic

it.each([
  [new QueryError('\nfirst\nsecond'), 'QueryError: first'],
  [new Error('cannot reach redis://me:secret@host'), 'Error: cannot reach redis://me:***@host'],
  [new Error(`${'x'.repeat(130)} redis://me:${'secret'.repeat(9)}@h`), `Error: ${'x'.repeat(130)} redis://me:***@h`],
  [new Error('GET /v1?api_key=secret failed'), 'Error: GET /v1?api_key=*** failed'],
  [new TypeError('fetch failed', { cause: new Error('refused') }), 'TypeError: fetch failed; caused by: refused'],
  [new Error('[\n  {\n    "code": "invalid"\n  }\n]'), 'Error: [ { "code": "invalid" } ]'],
  ['text', 'text'],
  [undefined, 'undefined'],
  [Object.defineProperty({}, 'name', { get: () => JSON.parse('') }), 'an error that cannot be read'],
  [new Error('\x1b[1;31mfailed\x1b[0m: token=\x1b[32mabc\x1b[39m'), 'Error: failed: token=***'],
  [
    { status: 429, apiKey: 'abc', body: { reason: 'quota' } },
    '{"status":429,"apiKey":"***","body":{"reason":"quota"}}',
  ],
  [new Error(), 'Error: no message'],
  [new Error('failed', { cause: cyclic }), 'Error: failed; caused by: no message'],
])('a stored error has its class and its first line, without secrets (%#)', (thrown, summary) => {
  expect(summarizeError(thrown)).toBe(summary)
})

const REASON = 'duplicate key value violates unique constraint "invoices_account_id_created_at_key"'
const QUERY = `insert into "invoices" (${'"größe", '.repeat(40)}"id")`
const withCode = (code: string, message: string): Error => Object.assign(new Error(message), { code })

it.each([
  ['Drizzle', new Error(`Failed query: ${QUERY}\nparams: private`, { cause: withCode('23505', REASON) })],
  ['Knex', withCode('23505', `${QUERY} - ${REASON}`)],
  ['Knex with a query of several lines', withCode('ER_DUP_ENTRY', `\n  ${QUERY}\n  values (private)\n - ${REASON}`)],
  ['Prisma', withCode('P2002', `\nInvalid \`prisma.invoices.create()\` invocation:\n\nprivate\n${REASON}`)],
])("a stored error in the form of %s keeps its start and the database's reason", (_, thrown) => {
  const summary = summarizeError(thrown)
  expect(summary).toMatch(/^Error: .*invoices.*\.\.\./)
  expect(summary).toContain(REASON)
  expect(summary).not.toContain('private')
  expect(Buffer.byteLength(JSON.stringify(summary))).toBeLessThanOrEqual(162)
})

it('a first line that ends with a colon is followed by the last line, also without a database code', () => {
  const thrown = new Error(
    '\nInvalid `prisma.user.create()` invocation:\n\n{ data: {} }\n\nArgument `name` is missing.',
  )
  expect(summarizeError(thrown)).toBe(
    'Error: Invalid `prisma.user.create()` invocation: ... Argument `name` is missing.',
  )
})
