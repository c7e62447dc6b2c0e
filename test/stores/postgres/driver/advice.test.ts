// The advice for applications with an ORM, on Postgres.
import { postgresFence, postgresStore } from '../../../../src/stores/postgres/index.js'
import { adviceCases } from '../../shared/sql/advice.js'
import { PostgresFixture } from '../harness.js'

const bench = PostgresFixture.forSuite()

adviceCases('postgres', {
  place: () => ({ engine: 'postgres', url: bench.server.url }),
  fence: (table) => postgresFence({ table }),
  store: postgresStore,
})
