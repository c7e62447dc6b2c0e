// @module-tag unit
// The types of mysql2 are assignable to those of the store and the fence, without a cast.
import type * as callbacks from 'mysql2'
import type * as mysql from 'mysql2/promise'
import { describe, expectTypeOf, it } from 'vitest'
import type { MysqlFenceConnection, MysqlPool } from '../../../../src/stores/mysql/index.js'

describe('the types of mysql2', () => {
  it('a promise pool is a MysqlPool, and a promise connection is a MysqlFenceConnection', () => {
    expectTypeOf<mysql.Pool>().toExtend<MysqlPool>()
    expectTypeOf<ReturnType<callbacks.Pool['promise']>>().toExtend<MysqlPool>()
    expectTypeOf<mysql.Connection>().toExtend<MysqlFenceConnection>()
    expectTypeOf<mysql.PoolConnection>().toExtend<MysqlFenceConnection>()
  })

  it('a wrapper of a pool is a MysqlPool, with or without getConnection', () => {
    expectTypeOf<Pick<mysql.Pool, 'pool'>>().toExtend<MysqlPool>()
    expectTypeOf<Pick<mysql.Pool, 'pool' | 'getConnection'>>().toExtend<MysqlPool>()
    expectTypeOf<MysqlPool>().toHaveProperty('getConnection')
  })

  it('a callback pool or a connection is not a MysqlPool, and a callback connection is not a MysqlFenceConnection', () => {
    expectTypeOf<callbacks.Pool>().not.toExtend<MysqlPool>()
    expectTypeOf<mysql.Connection>().not.toExtend<MysqlPool>()
    expectTypeOf<callbacks.Connection>().not.toExtend<MysqlFenceConnection>()
  })
})
