// A cache without `ambientTransactions` is refused once a library's implicit transactions are set up. A library cannot
// undo its setup, so each case runs in its own process.
import { execFile } from 'node:child_process'
import { promisify } from 'node:util'
import { it } from 'vitest'
import { fastStartEnv } from '../../runner/fast-start.js'
import { ORMS_FOLDER } from '../../stores/shared/sql/opened-orm.js'

const CACHE_MODULE = new URL('../../../dist/cache/index.js', import.meta.url)

const LIBRARIES = [
  {
    name: 'typeorm-transactional',
    setUp: `const dataSource = new (require('typeorm').DataSource)({ type: 'postgres' })
      library.initializeTransactionalContext()
      library.addTransactionalDataSource(dataSource)`,
    adapter: 'typeormTransactions(() => dataSource.manager)',
  },
  {
    name: '@nestjs-cls/transactional',
    setUp: `const manager = new (require('typeorm').DataSource)({ type: 'postgres' }).manager
      const txHost = new library.TransactionHost({ getFallbackInstance: () => manager })`,
    adapter: 'typeormTransactions(() => txHost.tx)',
  },
  {
    name: 'sequelize',
    setUp: `const clsNamespace = require('cls-hooked').createNamespace('app')
      library.Sequelize.useCLS(clsNamespace)`,
    adapter: 'sequelizeTransactions(clsNamespace)',
  },
  {
    name: 'mongoose',
    setUp: `const mongoose = library.set('transactionAsyncLocalStorage', true)`,
    adapter: 'mongooseTransactions(mongoose)',
  },
]

it.for(LIBRARIES)('with $name, a cache needs the adapter that the error names, or false', async (library, test) => {
  const program = `
    import { createRequire } from 'node:module'
    import { createCache, mongooseTransactions, sequelizeTransactions, typeormTransactions } from '${CACHE_MODULE}'
    const require = createRequire('${ORMS_FOLDER}')
    const library = require('${library.name}')
    const read = (cache) => cache.namespace('rows').get(1, () => 'loaded')
    const outcomeOf = async (work) => Promise.resolve().then(work).catch((error) => error.message)

    const warmCache = createCache()
    const onlyLoaded = await outcomeOf(() => read(warmCache))
    const earlyCache = createCache()
    ${library.setUp}
    console.log(JSON.stringify({
      onlyLoaded,
      creation: await outcomeOf(() => createCache()),
      firstRead: await outcomeOf(() => read(earlyCache)),
      readAfterWarmUp: await outcomeOf(() => warmCache.namespace('others').get(1, () => 'loaded')),
      laterWrite: await outcomeOf(() => earlyCache.namespace('rows').update(1, async () => 'written')),
      withAdapter: await outcomeOf(() => read(createCache({ ambientTransactions: ${library.adapter} }))),
      withFalse: await outcomeOf(() => read(createCache({ ambientTransactions: false }))),
    }))`

  const { stdout } = await promisify(execFile)(process.execPath, ['--input-type=module', '--eval', program], {
    env: { ...process.env, ...fastStartEnv() },
  })

  const refusal = test.expect.stringContaining(`pass ${library.adapter}`)
  test.expect(JSON.parse(stdout)).toEqual({
    onlyLoaded: 'loaded',
    creation: refusal,
    firstRead: refusal,
    readAfterWarmUp: refusal,
    laterWrite: refusal,
    withAdapter: 'loaded',
    withFalse: 'loaded',
  })
})
