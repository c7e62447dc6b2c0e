// The advice for applications with an ORM, on Postgres.
import { postgresFence, postgresStore } from '../../../../src/stores/postgres/index.js'
import { defineAdviceTests } from '../../shared/sql/advice-cases.js'
import { PostgresFixture } from '../harness.js'

const bench = PostgresFixture.forSuite()

defineAdviceTests('postgres', {
  ormOptions: () => ({ engine: 'postgres', url: bench.server.url }),
  createFence: (table) => postgresFence({ table }),
  createStore: postgresStore,
})
