// Creates a store in each way that the docs or an error message recommend to users of an ORM. Nothing is cast, so
// compiling this file checks that the recommended code has valid types.
import { drizzle as drizzleMysql } from 'drizzle-orm/mysql2'
import { drizzle as drizzlePg } from 'drizzle-orm/node-postgres'
import { drizzle as drizzlePostgresJs } from 'drizzle-orm/postgres-js'
import { Kysely, MysqlDialect, PostgresDialect } from 'kysely'
import { createPool as createCallbackPool } from 'mysql2'
import { createPool } from 'mysql2/promise'
import pg from 'pg'
import type { Sql } from 'postgres'
import postgres4 from 'postgres4'
import { type Options, Sequelize } from 'sequelize'
import { DataSource } from 'typeorm'
import { mysqlStore } from '../../../dist/stores/mysql/index.js'
import { postgresStore } from '../../../dist/stores/postgres/index.js'
import type { AdvisedSetups } from '../../stores/shared/sql/advice-cases.js'

export const advice: AdvisedSetups = {
  postgres: {
    'a new pool'(connectionString) {
      const pool = new pg.Pool({ connectionString, connectionTimeoutMillis: 5_000 })
      return { orm: new Sequelize(connectionString), store: postgresStore(pool), close: () => pool.end() }
    },
    Drizzle(url) {
      const db = drizzlePg(url)
      return { orm: db, store: postgresStore(db.$client), close: () => db.$client.end() }
    },
    'Drizzle on postgres.js 4'(url) {
      // Drizzle's types name the package `postgres`, which is version 3 here.
      const db = drizzlePostgresJs(postgres4(url) as unknown as Sql)
      return { orm: db, store: postgresStore(db.$client), close: () => db.$client.end() }
    },
    Kysely(connectionString) {
      const pool = new pg.Pool({ connectionString })
      const db = new Kysely({ dialect: new PostgresDialect({ pool }) })
      return { orm: db, store: postgresStore(pool), close: () => pool.end() }
    },
    async TypeORM(url) {
      const dataSource = await new DataSource({ type: 'postgres', url }).initialize()
      const store = postgresStore(Reflect.get(dataSource.driver, 'master'))
      return { orm: dataSource, store, close: () => dataSource.destroy() }
    },
  },
  mysql: {
    'a new pool'(uri) {
      const pool = createPool({ uri })
      return { orm: new Sequelize(uri), store: mysqlStore(pool), close: () => pool.end() }
    },
    Drizzle(url) {
      const db = drizzleMysql(url)
      return { orm: db, store: mysqlStore(db.$client), close: () => db.$client.end() }
    },
    Kysely(url) {
      const pool = createCallbackPool(url)
      const db = new Kysely({ dialect: new MysqlDialect({ pool }) })
      return { orm: db, store: mysqlStore(pool), close: () => pool.end() }
    },
    async TypeORM(url) {
      const dataSource = await new DataSource({ type: 'mysql', url }).initialize()
      const store = mysqlStore(Reflect.get(dataSource.driver, 'pool'))
      return { orm: dataSource, store, close: () => dataSource.destroy() }
    },
  },
  sequelize: (url, options: Options) => new Sequelize(url, { ...options, logging: false }),
}
