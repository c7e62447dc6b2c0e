// The types of mysql2 are assignable to those of the store and the fence, without a cast.
import type * as callbacks from 'mysql2'
import type * as mysql from 'mysql2/promise'
import { describe, expectTypeOf, it } from 'vitest'
import type { MysqlFenceConnection, MysqlPool } from '../../../../src/stores/mysql/index.js'

describe('the types of mysql2', () => {
  it('a promise pool and its connections can be used', () => {
    expectTypeOf<mysql.Pool>().toExtend<MysqlPool>()
    expectTypeOf<ReturnType<callbacks.Pool['promise']>>().toExtend<MysqlPool>()
    expectTypeOf<mysql.Connection>().toExtend<MysqlFenceConnection>()
    expectTypeOf<mysql.PoolConnection>().toExtend<MysqlFenceConnection>()
  })

  it('a wrapper of a pool can be used with and without getConnection', () => {
    expectTypeOf<Pick<mysql.Pool, 'pool'>>().toExtend<MysqlPool>()
    expectTypeOf<Pick<mysql.Pool, 'pool' | 'getConnection'>>().toExtend<MysqlPool>()
    expectTypeOf<MysqlPool>().toHaveProperty('getConnection')
  })

  it('callback pools and single connections are no pools', () => {
    expectTypeOf<callbacks.Pool>().not.toExtend<MysqlPool>()
    expectTypeOf<mysql.Connection>().not.toExtend<MysqlPool>()
    expectTypeOf<callbacks.Connection>().not.toExtend<MysqlFenceConnection>()
  })
})
