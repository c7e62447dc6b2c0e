// Wrong arguments of the adapters. write/ambient-libraries.test.ts and stores/mongodb/cache.test.ts run the real ORMs.
import { AsyncLocalStorage } from 'node:async_hooks'
import { describe, expect, it } from 'vitest'
import {
  mikroOrmTransactions,
  mongooseTransactions,
  sequelizeTransactions,
  typeormTransactions,
} from '../../../src/cache/index.js'
import { InvalidArgumentError } from '../../../src/index.js'
import { openCache } from '../helpers.js'

describe.each([
  ['typeormTransactions', typeormTransactions, '() => dataSource.manager'],
  ['sequelizeTransactions', sequelizeTransactions, 'Sequelize.useCLS'],
  ['mikroOrmTransactions', mikroOrmTransactions, 'orm.em'],
  ['mongooseTransactions', mongooseTransactions, 'Mongoose itself'],
])('%s', (_, adapter, needed) => {
  it.each([undefined, null, 'orm', {}, { global: true }, new Map(), new AsyncLocalStorage()])(
    `rejects %o, and names ${needed}`,
    (wrong) => {
      expect(() => adapter(wrong as never)).toThrow(InvalidArgumentError)
      expect(() => adapter(wrong as never)).toThrow(needed)
    },
  )
})

it('mikroOrmTransactions rejects the entity manager of MikroORM 6, and names the version that it needs', () => {
  const em = { global: true, getEventManager: () => ({ registerSubscriber() {} }), getTransactionContext() {} }
  expect(() => mikroOrmTransactions(Object.assign(em, { getKnex() {} }))).toThrow('MikroORM 7 on an SQL database')
})

it.each([undefined, null, {}, Promise.resolve()])(
  'a read rejects if the function of typeormTransactions returns %o',
  async (wrong) => {
    const cache = openCache({ ambientTransactions: typeormTransactions(() => wrong as never) })
    await expect(cache.namespace('rows', { load: () => 1 }).get(1)).rejects.toThrow('() => dataSource.manager')
  },
)
