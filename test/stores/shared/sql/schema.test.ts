// The command that errors name for a feature's tables.
import { expect, it } from 'vitest'
import { buildSchemaCommand } from '../../../../src/stores/shared/sql/schema.js'

it('the command quotes its names, and leaves out a name that a mask would change', () => {
  expect(buildSchemaCommand('mysql', { table: "it's" }, ['--fence'])).toBe(
    "holdfast schema mysql --fence --table 'it'\\''s'",
  )
  expect(buildSchemaCommand('mysql', { schema: 'mysql://a:b@c' }, [])).toBe(
    'holdfast schema mysql with your --schema and --table',
  )
})
