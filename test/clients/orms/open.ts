// Opens each ORM on a database with the table `notes`. No transaction is cast, so compiling this file checks their types.
import { createRequire } from 'node:module'
import { type EntityManager, EntitySchema as MikroSchema } from '@mikro-orm/core'
import { MikroORM as MikroSqlite } from '@mikro-orm/libsql'
import { MikroORM as MikroMysql } from '@mikro-orm/mysql'
import { MikroORM as MikroPostgres } from '@mikro-orm/postgresql'
import { PrismaLibSQL } from '@prisma/adapter-libsql'
import { PrismaMariaDb } from '@prisma/adapter-mariadb'
import { PrismaPg } from '@prisma/adapter-pg'
import { PrismaClient } from '@prisma/client'
import Database from 'better-sqlite3'
import { drizzle as drizzleSqlite } from 'drizzle-orm/better-sqlite3'
import { drizzle as drizzleLibsql } from 'drizzle-orm/libsql'
import * as mysqlCore from 'drizzle-orm/mysql-core'
import { drizzle as drizzleMysql } from 'drizzle-orm/mysql2'
import { drizzle as drizzlePg } from 'drizzle-orm/node-postgres'
import * as pgCore from 'drizzle-orm/pg-core'
import { drizzle as drizzlePostgresJs } from 'drizzle-orm/postgres-js'
import * as sqliteCore from 'drizzle-orm/sqlite-core'
import knex from 'knex'
import { CamelCasePlugin, Kysely, MysqlDialect, ParseJSONResultsPlugin, PostgresDialect, SqliteDialect } from 'kysely'
import { createPool } from 'mysql2'
import type { PoolConnection } from 'mysql2/promise'
import pg from 'pg'
import postgres from 'postgres'
import postgres4 from 'postgres4'
import { Sequelize, STRING } from 'sequelize'
import { DataSource, EntitySchema } from 'typeorm'
import { guardPrisma } from '../../../src/stores/shared/sql/prisma-guard.js'
import {
  type OpenedOrm,
  type OrmOpeners,
  type OrmOptions,
  PRISMA_TIMEOUT_MS,
} from '../../stores/shared/sql/opened-orm.js'
import * as sqlite3 from './sqlite3.js'

const require = createRequire(import.meta.url)
const requirePrisma7 = createRequire(new URL('../prisma7/', import.meta.url))
const LONG_MS = 180_000

const nestedTransaction = <Work>(tx: { transaction(work: Work): Promise<unknown> }, work: Work) => tx.transaction(work)

/** Some libraries take an undefined option as a value, so the option is left out. */
const maxOf = (poolSize: number | undefined) => (poolSize === undefined ? {} : { max: poolSize })

const prisma6 = (place: OrmOptions) =>
  prisma(place, {
    Client: place.engine === 'postgres' ? PrismaClient : require(`./node_modules/.prisma/${place.engine}`).PrismaClient,
    PrismaPg,
    PrismaMariaDb,
  })

const prisma7 = (place: OrmOptions) =>
  prisma(place, {
    Client: requirePrisma7(`./node_modules/.prisma/${place.engine === 'mysql' ? 'mysql' : 'postgresql'}`).PrismaClient,
    ...requirePrisma7(place.engine === 'mysql' ? '@prisma/adapter-mariadb' : '@prisma/adapter-pg'),
  })

interface PrismaVersion {
  readonly Client: typeof PrismaClient
  readonly PrismaPg: typeof PrismaPg
  readonly PrismaMariaDb: typeof PrismaMariaDb
}

function prisma(
  { engine, url, poolSize, isUnguarded = engine === 'sqlite' }: OrmOptions,
  { Client, PrismaPg, PrismaMariaDb }: PrismaVersion,
): OpenedOrm {
  const { hostname: host, port, username: user, pathname } = new URL(url, 'file:')
  const adapter = {
    postgres: () => new PrismaPg({ connectionString: url, max: poolSize }),
    mysql: () =>
      new PrismaMariaDb({
        host,
        port: Number(port),
        user,
        database: pathname.slice(1),
        connectTimeout: LONG_MS,
        connectionLimit: poolSize,
      }),
    sqlite: () => new PrismaLibSQL({ url: `file:${url}` }),
  }[engine]()
  const db = new Client({
    adapter: isUnguarded ? adapter : guardPrisma(adapter),
    transactionOptions: { maxWait: LONG_MS, timeout: PRISMA_TIMEOUT_MS },
  })
  return {
    db,
    transaction: (work) => db.$transaction((tx) => work(tx, (id) => tx.notes.create({ data: { id } }))),
    close: () => db.$disconnect(),
  }
}

const pgNotes = pgCore.pgTable('notes', { id: pgCore.text() })
const mysqlNotes = mysqlCore.mysqlTable('notes', { id: mysqlCore.text() })
const sqliteNotes = sqliteCore.sqliteTable('notes', { id: sqliteCore.text() })

function drizzle({ engine, url, poolSize }: OrmOptions): OpenedOrm {
  if (engine === 'postgres') {
    const db = drizzlePg({ connection: { connectionString: url, max: poolSize } })
    return {
      db,
      transaction: (work) => db.transaction((tx) => work(tx, (id) => tx.insert(pgNotes).values({ id }))),
      savepoint: nestedTransaction,
      close: () => db.$client.end(),
    }
  }
  if (engine === 'mysql') {
    const pool = createPool({ uri: url, connectionLimit: poolSize }).promise()
    const db = drizzleMysql(pool)
    return {
      db,
      transaction: (work) => db.transaction((tx) => work(tx, (id) => tx.insert(mysqlNotes).values({ id }))),
      savepoint: nestedTransaction,
      close: () => pool.end(),
    }
  }
  const db = drizzleLibsql(`file:${url}`)
  return {
    db,
    transaction: (work) => db.transaction((tx) => work(tx, (id) => tx.insert(sqliteNotes).values({ id }))),
    close: () => db.$client.close(),
  }
}

function drizzleOnPostgresJs(client: postgres.Sql): OpenedOrm {
  const db = drizzlePostgresJs(client)
  return {
    db,
    transaction: (work) => db.transaction((tx) => work(tx, (id) => tx.insert(pgNotes).values({ id }))),
    savepoint: nestedTransaction,
    close: () => db.$client.end(),
  }
}

async function typeorm({ engine, url, poolSize }: OrmOptions): Promise<OpenedOrm> {
  const Note = new EntitySchema<{ id: string }>({ name: 'notes', columns: { id: { type: 'varchar', primary: true } } })
  const place =
    engine === 'sqlite' ? ({ type: 'better-sqlite3', database: url } as const) : { type: engine, url, poolSize }
  const db = await new DataSource({ ...place, entities: [Note] }).initialize()
  return {
    db,
    transaction: (work) => db.transaction((tx) => work(tx, (id) => tx.insert(Note, { id }))),
    savepoint: nestedTransaction,
    close: () => db.destroy(),
  }
}

async function typeormQueryRunner({ url }: OrmOptions): Promise<OpenedOrm> {
  const db = await new DataSource({ type: 'postgres', url }).initialize()
  const runner = db.createQueryRunner()
  return {
    db: runner,
    async transaction(work) {
      await runner.startTransaction()
      try {
        const result = await work(runner, (id) => runner.query('insert into notes values ($1)', [id]))
        await runner.commitTransaction()
        return result
      } catch (error) {
        await runner.rollbackTransaction()
        throw error
      }
    },
    close: () => runner.release().then(() => db.destroy()),
  }
}

function sequelize({ engine, url, poolSize }: OrmOptions): OpenedOrm {
  const db =
    engine === 'sqlite'
      ? new Sequelize({ dialect: 'sqlite', dialectModule: sqlite3, storage: url, logging: false })
      : new Sequelize(url, { logging: false, pool: maxOf(poolSize) })
  const Note = db.define('notes', { id: { type: STRING, primaryKey: true } }, { timestamps: false })
  return {
    db,
    transaction: (work) => db.transaction((tx) => work(tx, (id) => Note.bulkCreate([{ id }], { transaction: tx }))),
    savepoint: (transaction, work) => db.transaction({ transaction }, work),
    close: () => db.close(),
  }
}

function kysely({ engine, url, poolSize }: OrmOptions): OpenedOrm {
  const dialect = {
    postgres: () =>
      new PostgresDialect({
        pool: new pg.Pool({ connectionString: url, max: poolSize }).on('connect', (client) =>
          client.on('error', () => {}),
        ),
      }),
    mysql: () => new MysqlDialect({ pool: createPool({ uri: url, connectionLimit: poolSize }) }),
    sqlite: () => new SqliteDialect({ database: new Database(url) }),
  }[engine]()
  const plugins = [new CamelCasePlugin(), new ParseJSONResultsPlugin()]
  const db = new Kysely<{ notes: { id: string } }>({ dialect, plugins })
  return {
    db,
    transaction: (work) =>
      db.transaction().execute((tx) => work(tx, (id) => tx.insertInto('notes').values({ id }).execute())),
    close: () => db.destroy(),
  }
}

function openKnex({ engine, url, poolSize }: OrmOptions): OpenedOrm {
  const client = { postgres: 'pg', mysql: 'mysql2', sqlite: 'better-sqlite3' }[engine]
  const db = knex({
    client,
    connection: engine === 'sqlite' ? { filename: url } : url,
    useNullAsDefault: true,
    pool: maxOf(poolSize),
  })
  return {
    db,
    transaction: (work) => db.transaction((tx) => work(tx, (id) => tx('notes').insert({ id }))),
    savepoint: nestedTransaction,
    close: () => db.destroy(),
  }
}

async function mikroOrm({ engine, url, poolSize }: OrmOptions): Promise<OpenedOrm> {
  const Note = new MikroSchema<{ id: string }>({ name: 'notes', properties: { id: { type: 'string', primary: true } } })
  const entities = [Note]
  const db = await {
    postgres: () => MikroPostgres.init({ entities, clientUrl: url, pool: maxOf(poolSize) }),
    mysql: () => MikroMysql.init({ entities, clientUrl: url, pool: maxOf(poolSize) }),
    sqlite: () => MikroSqlite.init({ entities, dbName: url }),
  }[engine]()
  return {
    db: db.em,
    transaction: (work) => db.em.fork().transactional((tx) => work(tx, (id) => tx.insert(Note, { id }))),
    savepoint: (tx: EntityManager, work) => tx.transactional(work),
    close: () => db.close(),
  }
}

export const openers: OrmOpeners = {
  Prisma: prisma6,
  'Prisma 7': prisma7,
  // Few test files use the newest majors, so these are imported on demand.
  'Prisma 8': async (place) => (await import('../latest/prisma8.js')).open(place),
  'Drizzle 1': async (place) => (await import('../latest/drizzle1.js')).open(place),
  'Drizzle 1 on postgres.js': async (place) => (await import('../latest/drizzle1.js')).openOnPostgresJs(place),
  synchronousDrizzle1: async (path) => (await import('../latest/drizzle1.js')).openSynchronously(path),
  Drizzle: drizzle,
  'Drizzle on postgres.js': ({ url, poolSize }) => drizzleOnPostgresJs(postgres(url, maxOf(poolSize))),
  // Drizzle's types come from the package named postgres, which is version 3 here.
  'Drizzle on postgres.js 4': ({ url, poolSize }) =>
    drizzleOnPostgresJs(postgres4(url, maxOf(poolSize)) as unknown as postgres.Sql),
  TypeORM: typeorm,
  'TypeORM with a QueryRunner': typeormQueryRunner,
  Sequelize: sequelize,
  Kysely: kysely,
  Knex: openKnex,
  MikroORM: mikroOrm,
  prismaWithTenant(place) {
    const { db, close } = prisma6(place)
    const plain = db as PrismaClient
    const extended = plain.$extends({
      query: {
        async $allOperations({ args, query }) {
          const setTenant = plain.$executeRawUnsafe(
            place.engine === 'mysql' ? 'set @tenant = 7' : 'set local app.tenant = 7',
          )
          return (await plain.$transaction([setTenant, query(args) as typeof setTenant]))[1]
        },
      },
    })
    return {
      db: extended,
      transaction: (work) => extended.$transaction((tx) => work(tx, (id) => tx.notes.create({ data: { id } }))),
      close,
    }
  },
  drizzleOn(engine, connection) {
    if (engine === 'postgres') {
      const db = drizzlePg({ client: connection as pg.PoolClient })
      const write = (id: string) => db.insert(pgNotes).values({ id })
      return { write, transaction: (work) => db.transaction((tx) => work(tx, write)) }
    }
    const db = drizzleMysql({ client: connection as PoolConnection })
    const write = (id: string) => db.insert(mysqlNotes).values({ id })
    return { write, transaction: (work) => db.transaction((tx) => work(tx, write)) }
  },
  synchronousDrizzle(path) {
    const db = drizzleSqlite(path)
    return {
      db,
      transaction: (work) => db.transaction((tx) => work(tx, (id) => tx.insert(sqliteNotes).values({ id }).run())),
      close: () => db.$client.close(),
    }
  },
}
