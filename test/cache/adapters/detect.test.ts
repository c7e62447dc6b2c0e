// @module-tag servers
// A cache without `ambientTransactions` is refused once a library's implicit transactions are set up. A library cannot
// undo its setup, so each case runs in its own process.
import { execFile } from 'node:child_process'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import { it } from 'vitest'
import { fastStartEnv } from '../../runner/fast-start.js'
import { OLDEST_FOLDER } from '../../stores/older-clients.js'
import { ORMS_FOLDER } from '../../stores/shared/sql/opened-orm.js'

const CACHE_MODULE = new URL('../../../dist/cache/index.js', import.meta.url)
const LATEST_FOLDER = fileURLToPath(new URL('../../clients/latest/', import.meta.url))

const NESTJS_CLS = {
  packageName: '@nestjs-cls/transactional',
  setUp: `const manager = new (require('typeorm').DataSource)({ type: 'postgres' }).manager
    const txHost = new library.TransactionHost({ getFallbackInstance: () => manager })`,
  adapter: 'typeormTransactions(() => txHost.tx)',
}

const LIBRARIES: { name: string; packageName?: string; folder?: string; setUp: string; adapter: string }[] = [
  {
    name: 'typeorm-transactional',
    setUp: `const dataSource = new (require('typeorm').DataSource)({ type: 'postgres' })
      library.initializeTransactionalContext()
      library.addTransactionalDataSource(dataSource)`,
    adapter: 'typeormTransactions(() => dataSource.manager)',
  },
  { name: '@nestjs-cls/transactional 3', ...NESTJS_CLS },
  { name: '@nestjs-cls/transactional 4', folder: LATEST_FOLDER, ...NESTJS_CLS },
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

/** Runs an ES module that prints JSON. */
async function runProgram(program: string): Promise<unknown> {
  const { stdout } = await promisify(execFile)(process.execPath, ['--input-type=module', '--eval', program], {
    env: { ...process.env, ...fastStartEnv() },
  })
  return JSON.parse(stdout)
}

it.for(LIBRARIES)('with $name, a cache needs the adapter that the error names, or false', async (library, test) => {
  const program = `
    import { createRequire } from 'node:module'
    import { createCache, mongooseTransactions, sequelizeTransactions, typeormTransactions } from '${CACHE_MODULE}'
    const require = createRequire('${ORMS_FOLDER}')
    const library = createRequire('${library.folder ?? ORMS_FOLDER}')('${library.packageName ?? library.name}')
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

  const refusal = test.expect.stringContaining(`pass ${library.adapter}`)
  test.expect(await runProgram(program)).toEqual({
    onlyLoaded: 'loaded',
    creation: refusal,
    firstRead: refusal,
    readAfterWarmUp: refusal,
    laterWrite: refusal,
    withAdapter: 'loaded',
    withFalse: 'loaded',
  })
})

// An exception makes a hit many times slower. The debugger counts them, including those that are caught.
it.for([
  ['Mongoose 8.0', `createRequire('${OLDEST_FOLDER}/')('mongoose')`],
  [
    'nestjs-cls with only a named connection',
    `new (require('@nestjs-cls/transactional').TransactionHost)({ connectionName: 'other' })`,
  ],
])('beside %s, a cache hit throws no exception', async ([, loadLibrary], test) => {
  const program = `
    import { Session } from 'node:inspector'
    import { createRequire } from 'node:module'
    import { createCache } from '${CACHE_MODULE}'
    const require = createRequire('${ORMS_FOLDER}')
    ${loadLibrary}
    const rows = createCache().namespace('rows', { load: () => 'loaded' })
    await rows.get(1)

    let exceptions = 0
    const session = new Session()
    session.connect()
    session.on('Debugger.paused', () => exceptions++)
    session.post('Debugger.enable')
    session.post('Debugger.setPauseOnExceptions', { state: 'all' })
    await rows.get(1)
    session.disconnect()
    console.log(JSON.stringify({ hits: rows.stats.hits, exceptions }))`

  test.expect(await runProgram(program)).toEqual({ hits: 1, exceptions: 0 })
})
