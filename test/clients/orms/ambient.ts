// Opens each library whose queries join a transaction through the async context, on Postgres.
import { createRequire } from 'node:module'
import { MikroORM } from '@mikro-orm/postgresql'
import { createNamespace } from 'cls-hooked'
import { QueryTypes, Sequelize } from 'sequelize'
import type { Libraries } from '../../cache/write/ambient-library.js'

// These packages patch each other's classes, so all of them have to get the CommonJS build of TypeORM.
const require = createRequire(import.meta.url)
const { DataSource }: typeof import('typeorm') = require('typeorm')

export const libraries: Libraries = {
  async 'typeorm-transactional'(url, { typeormTransactions }) {
    const library: typeof import('typeorm-transactional') = require('typeorm-transactional')
    library.initializeTransactionalContext({ storageDriver: library.StorageDriver.AUTO })
    const dataSource = await new DataSource({ type: 'postgres', url }).initialize()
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
    const { NestFactory } = require('@nestjs/core')
    const { ClsModule } = require('nestjs-cls')
    const { ClsPluginTransactional, Propagation, TransactionHost } = require('@nestjs-cls/transactional')
    const { TransactionalAdapterTypeOrm } = require('@nestjs-cls/transactional-adapter-typeorm')
    const dataSource = await new DataSource({ type: 'postgres', url }).initialize()
    const providers = [{ provide: DataSource, useValue: dataSource }]
    const plugin = new ClsPluginTransactional({
      imports: [{ module: class Database {}, providers, exports: [DataSource] }],
      adapter: new TransactionalAdapterTypeOrm({ dataSourceToken: DataSource }),
    })
    const root = { module: class Root {}, imports: [ClsModule.forRoot({ plugins: [plugin] })] }
    const app = await NestFactory.createApplicationContext(root, { logger: false, abortOnError: false })
    const txHost = app.get(TransactionHost)
    return {
      ambientTransactions: typeormTransactions(() => txHost.tx),
      transactional: (work) => txHost.withTransaction(work),
      savepoint: (work) => txHost.withTransaction(Propagation.Nested, work),
      query: (sql) => txHost.tx.query(sql),
      tx: () => txHost.tx,
      close: () => app.close().then(() => dataSource.destroy()),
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
      tx: () => namespace.get('transaction'),
      close: () => sequelize.close(),
    }
  },

  async MikroORM(url, { mikroOrmTransactions }) {
    const orm = await MikroORM.init({ clientUrl: url, entities: [], discovery: { warnWhenNoEntities: false } })
    const ambientTransactions = mikroOrmTransactions(orm.em)
    return {
      ambientTransactions,
      transactional: (work) => orm.em.transactional(work),
      savepoint: (work) => orm.em.transactional(work),
      query: (sql) => orm.em.fork({ keepTransactionContext: !!ambientTransactions.current() }).execute(sql),
      tx: () => orm.em,
      close: () => orm.close(),
    }
  },
}
