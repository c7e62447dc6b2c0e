// @module-tag soak/random
// Random correct programs must behave the same with and without `admit`, on Postgres.
import pg from 'pg'
import postgres from 'postgres'
import postgres4 from 'postgres4'
import { beforeAll } from 'vitest'
import { postgresFence } from '../../../../src/stores/postgres/index.js'
import { defineDifferentialTests } from '../../shared/sql/differential/compare.js'
import { pgClient, postgresJsClient } from '../../shared/sql/differential/drivers.js'
import { ormOpeners } from '../../shared/sql/differential/orms.js'
import { CREATE_ENTRIES_SQL } from '../../shared/sql/differential/sql.js'
import { PostgresFixture } from '../harness.js'

const fixture = PostgresFixture.forSuite()
const fence = postgresFence()

beforeAll(async () => {
  await fixture.server.sql(CREATE_ENTRIES_SQL.postgres)
  await fence.install(fixture.createPool())
})

defineDifferentialTests('postgres', fence, {
  pg: () => pgClient(pg, fixture.server.url),
  'postgres.js 3': () => postgresJsClient(postgres, fixture.server.url),
  'postgres.js 4': () => postgresJsClient(postgres4, fixture.server.url),
  ...ormOpeners('postgres', () => fixture.server.url),
})
