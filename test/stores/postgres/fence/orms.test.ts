// Fences and records in the transactions of ORMs on Postgres.
import { beforeAll } from 'vitest'
import { postgresFence, postgresRecords, postgresStore } from '../../../../src/stores/postgres/index.js'
import { ONLY_ON_POSTGRES, ORMS } from '../../shared/sql/opened-orm.js'
import { ormCases } from '../../shared/sql/orm-cases.js'
import { Bench } from '../harness.js'

const bench = Bench.here()
beforeAll(() => bench.server.sql('create table notes (id text primary key)'))

ormCases([...ORMS, ...ONLY_ON_POSTGRES], {
  place: () => ({ engine: 'postgres', url: bench.server.url }),
  fence: (table) => postgresFence({ table }),
  records: (table) => bench.closing(postgresRecords(bench.pool(), { table })),
  store: postgresStore,
  leases: () => bench.closing(postgresStore(bench.pool())),
  has: async (id) => (await bench.server.sql('select from notes where id = $1', [id])).length > 0,
})
