// The command that errors name for a feature's tables.
import { expect, it } from 'vitest'
import { commandFor } from '../../../../src/stores/shared/sql/schema.js'

it('the command quotes its names, and leaves out a name that a mask would change', () => {
  expect(commandFor('mysql', { table: "it's" }, ['--fence'])).toBe("holdfast schema mysql --fence --table 'it'\\''s'")
  expect(commandFor('mysql', { schema: 'mysql://a:b@c' }, [])).toBe(
    'holdfast schema mysql with your --schema and --table',
  )
})
