// The advice for applications with an ORM, on Postgres.
import { postgresFence, postgresStore } from '../../../../src/stores/postgres/index.js'
import { adviceCases } from '../../shared/sql/advice.js'
import { Bench } from '../harness.js'

const bench = Bench.here()

adviceCases('postgres', {
  place: () => ({ engine: 'postgres', url: bench.server.url }),
  fence: (table) => postgresFence({ table }),
  store: postgresStore,
})
