// @module-tag unit
// The types of pg and postgres.js are assignable to those of the store and the fence, without a cast.
import type pg from 'pg'
import type postgres from 'postgres'
import { describe, expectTypeOf, it } from 'vitest'
import type { PostgresClient, PostgresTransaction } from '../../../../src/stores/postgres/index.js'

describe('types', () => {
  it('a Pool of pg and the sql of postgres.js are assignable to PostgresClient', () => {
    expectTypeOf<pg.Pool>().toExtend<PostgresClient>()
    expectTypeOf<postgres.Sql>().toExtend<PostgresClient>()
    expectTypeOf<postgres.Sql<{ bigint: bigint }>>().toExtend<PostgresClient>()
  })

  it('connections of pg and transactions of postgres.js are assignable to PostgresTransaction', () => {
    expectTypeOf<pg.PoolClient>().toExtend<PostgresTransaction>()
    expectTypeOf<pg.Client>().toExtend<PostgresTransaction>()
    expectTypeOf<postgres.TransactionSql>().toExtend<PostgresTransaction>()
  })

  it('single connections and transactions are not a PostgresClient, and unrelated types are rejected', () => {
    expectTypeOf<pg.Client>().not.toExtend<PostgresClient>()
    expectTypeOf<postgres.TransactionSql>().not.toExtend<PostgresClient>()
    expectTypeOf<Map<string, string>>().not.toExtend<PostgresClient>()
    expectTypeOf<string>().not.toExtend<PostgresTransaction>()
  })
})
