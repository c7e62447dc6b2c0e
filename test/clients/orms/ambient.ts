// Opens each library whose queries join a transaction through the async context, on Postgres or MySQL.
import { createRequire } from 'node:module'
import { MikroORM as MikroMysql } from '@mikro-orm/mysql'
import { MikroORM as MikroPostgres } from '@mikro-orm/postgresql'
import { createNamespace } from 'cls-hooked'
import { QueryTypes, Sequelize } from 'sequelize'
import { type AmbientLibraries, loadOrms } from '../../stores/shared/sql/opened-orm.js'
import { COLUMNS } from './counters.js'

// These packages patch each other's classes, so all of them have to get the CommonJS build of TypeORM.
const require = createRequire(import.meta.url)
const { DataSource, EntitySchema }: typeof import('typeorm') = require('typeorm')

const Counter = new EntitySchema({ name: 'counters', columns: COLUMNS })
const engineFromUrl = (url: string) => (url.startsWith('mysql:') ? 'mysql' : 'postgres')
const openTypeorm = (url: string) => new DataSource({ type: engineFromUrl(url), url, entities: [Counter] }).initialize()

/** Starts a Nest application whose adapter finds `db` under the token `db`. */
async function startNestApplication(db: unknown, adapter: unknown, closeDb: () => unknown) {
  const { NestFactory } = require('@nestjs/core')
  const { ClsModule } = require('nestjs-cls')
  const { ClsPluginTransactional, Propagation, TransactionHost } = require('@nestjs-cls/transactional')

  const imports = [{ module: class Database {}, providers: [{ provide: 'db', useValue: db }], exports: ['db'] }]
  const plugins = [new ClsPluginTransactional({ imports, adapter })]
  const rootModule = { module: class Root {}, imports: [ClsModule.forRoot({ plugins })] }
  const app = await NestFactory.createApplicationContext(rootModule, { logger: false, abortOnError: false })
  const txHost = app.get(TransactionHost)

  return {
    txHost,
    transactional: <T>(work: () => Promise<T>): Promise<T> => txHost.withTransaction(work),
    savepoint: <T>(work: () => Promise<T>): Promise<T> => txHost.withTransaction(Propagation.Nested, work),
    tx: () => txHost.tx,
    close: () => app.close().then(closeDb),
  }
}

export const libraries: AmbientLibraries = {
  async 'typeorm-transactional'(url, { typeormTransactions }) {
    const library: typeof import('typeorm-transactional') = require('typeorm-transactional')
    library.initializeTransactionalContext({ storageDriver: library.StorageDriver.AUTO })
    const dataSource = await openTypeorm(url)
    library.addTransactionalDataSource(dataSource)
    return {
      ambientTransactions: typeormTransactions(() => dataSource.manager),
      transactional: (work) => library.runInTransaction(work),
      savepoint: (work) => dataSource.manager.transaction(work),
      query: (sql) => dataSource.manager.query(sql),
      tx: () => dataSource.manager,
      close: () => dataSource.destroy(),
    }
  },

  async 'nestjs-cls'(url, { typeormTransactions }) {
    const { TransactionalAdapterTypeOrm } = require('@nestjs-cls/transactional-adapter-typeorm')
    const dataSource = await openTypeorm(url)
    const adapter = new TransactionalAdapterTypeOrm({ dataSourceToken: 'db' })
    const { txHost, ...library } = await startNestApplication(dataSource, adapter, () => dataSource.destroy())
    return {
      ...library,
      ambientTransactions: typeormTransactions(() => txHost.tx),
      query: (sql) => txHost.tx.query(sql),
    }
  },

  async 'nestjs-cls with Prisma'(url) {
    const { TransactionalAdapterPrisma } = require('@nestjs-cls/transactional-adapter-prisma')
    const { db, close } = await (await loadOrms())['Prisma 7']({ engine: engineFromUrl(url), url })
    const sqlFlavor = engineFromUrl(url) === 'mysql' ? 'mysql' : 'postgresql'
    const adapter = new TransactionalAdapterPrisma({ prismaInjectionToken: 'db', sqlFlavor })
    const { txHost, ...library } = await startNestApplication(db, adapter, close)
    return {
      ...library,
      query: async (sql) => txHost.tx.$queryRawUnsafe(sql),
    }
  },

  async 'nestjs-cls with Drizzle'(url) {
    const { TransactionalAdapterDrizzleOrm } = require('@nestjs-cls/transactional-adapter-drizzle-orm')
    const { db, close } = await (await loadOrms()).Drizzle({ engine: engineFromUrl(url), url })
    const adapter = new TransactionalAdapterDrizzleOrm({ drizzleInstanceToken: 'db' })
    const { txHost, ...library } = await startNestApplication(db, adapter, close)
    return {
      ...library,
      query: async (sql) => (await txHost.tx.execute(sql)).rows,
    }
  },

  async Sequelize(url, { sequelizeTransactions }) {
    const namespace = createNamespace('transactions')
    Sequelize.useCLS(namespace)
    const sequelize = new Sequelize(url, { logging: false })
    return {
      ambientTransactions: sequelizeTransactions(namespace),
      transactional: (work) => sequelize.transaction(work),
      savepoint: (work) => sequelize.transaction({ transaction: namespace.get('transaction') }, work),
      query: (sql) => sequelize.query<Record<string, unknown>>(sql, { type: QueryTypes.SELECT }),
      write: (sql) => sequelize.query(sql),
      tx: () => namespace.get('transaction'),
      close: () => sequelize.close(),
    }
  },

  async MikroORM(url, { mikroOrmTransactions }) {
    const options = { clientUrl: url, entities: [], discovery: { warnWhenNoEntities: false } }
    const orm = await (engineFromUrl(url) === 'mysql' ? MikroMysql.init(options) : MikroPostgres.init(options))
    const ambientTransactions = mikroOrmTransactions(orm.em)
    return {
      ambientTransactions,
      transactional: (work) => orm.em.transactional(work),
      savepoint: (work) => orm.em.transactional(work),
      query: (sql) => orm.em.fork({ keepTransactionContext: !!ambientTransactions.current() }).execute(sql),
      write: (sql) => orm.em.execute(sql),
      tx: () => orm.em,
      close: () => orm.close(),
    }
  },
}
