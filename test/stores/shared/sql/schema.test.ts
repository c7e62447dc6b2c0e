// @module-tag unit
// Errors about a feature's tables show the `holdfast schema` command that prints their SQL. It must be safe to copy.
import { expect, it } from 'vitest'
import { buildSchemaCommand } from '../../../../src/stores/shared/sql/schema.js'

it('the schema command quotes a table name for the shell', () => {
  expect(buildSchemaCommand('mysql', { table: "it's" }, ['--fence'])).toBe(
    "holdfast schema mysql --fence --table 'it'\\''s'",
  )
})

it('the schema command leaves out a name that error messages would mask as a password', () => {
  expect(buildSchemaCommand('mysql', { schema: 'mysql://a:b@c' }, [])).toBe(
    'holdfast schema mysql with your --schema and --table',
  )
})
