// The ORM adapters reject a wrong argument with a message that says what to pass instead. The real ORMs are tested in
// write/ambient-libraries.test.ts and stores/mongodb/cache.test.ts.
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
])('%s', (adapterName, createAdapter, hint) => {
  it.each([undefined, null, 'orm', {}, { global: true }, new Map(), new AsyncLocalStorage()])(
    `${adapterName} rejects %o with an error that mentions ${hint}`,
    (wrongArgument) => {
      expect(() => createAdapter(wrongArgument as never)).toThrow(InvalidArgumentError)
      expect(() => createAdapter(wrongArgument as never)).toThrow(hint)
    },
  )
})

it('mikroOrmTransactions rejects the entity manager of MikroORM 6, and names the version that it needs', () => {
  const entityManager = {
    global: true,
    getEventManager: () => ({ registerSubscriber() {} }),
    getTransactionContext() {},
  }
  // MikroORM 6 has `getKnex` instead of the `getKysely` that the adapter requires.
  const version6Manager = Object.assign(entityManager, { getKnex() {} })

  expect(() => mikroOrmTransactions(version6Manager)).toThrow('MikroORM 7 on an SQL database')
})

it.each([undefined, null, {}, Promise.resolve()])(
  'a read rejects if the function passed to typeormTransactions returns %o instead of an entity manager',
  async (wrongManager) => {
    const cache = openCache({ ambientTransactions: typeormTransactions(() => wrongManager as never) })

    await expect(cache.namespace('rows', { load: () => 1 }).get(1)).rejects.toThrow('() => dataSource.manager')
  },
)
