// @module-tag unit
// The store needs a pool of its own, so it rejects an ORM and says what to pass instead.
import knex from 'knex'
import { expect, it } from 'vitest'
import { postgresStore } from '../../../../src/stores/postgres/index.js'

it('the error for an ORM passed to postgresStore suggests a pool with connectionTimeoutMillis', () => {
  const orm = knex({ client: 'pg' })

  expect(() => postgresStore(orm as never)).toThrow(/pass new pg\.Pool\([^)]*connectionTimeoutMillis/)
})
