// Runs the code that the docs and error messages recommend to applications with an ORM, on a Postgres server.
import { postgresFence, postgresStore } from '../../../../src/stores/postgres/index.js'
import { defineAdviceTests } from '../../shared/sql/advice-cases.js'
import { PostgresFixture } from '../harness.js'

const fixture = PostgresFixture.forSuite()

defineAdviceTests('postgres', {
  ormOptions: () => ({ engine: 'postgres', url: fixture.server.url }),
  createFence: (table) => postgresFence({ table }),
  createStore: postgresStore,
})
