// @module-tag servers
// Runs the `ambientTransactions` adapters with the real ORM libraries on Postgres. It covers both the adapters that
// Holdfast exports and the copies that applications have in their own code.
import { AsyncResource } from 'node:async_hooks'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { AmbientTransactions, NamespaceOptions } from '../../../src/cache/index.js'
import * as exportedAdapters from '../../../src/cache/index.js'
import { StaleTokenError } from '../../../src/index.js'
import { postgresFence } from '../../../src/stores/postgres/index.js'
import { waitUntil } from '../../servers/waiting.js'
import { PostgresFixture } from '../../stores/postgres/harness.js'
import { ORMS_FOLDER } from '../../stores/shared/sql/opened-orm.js'
import { recordTransactionEnds } from '../adapters/transaction-ends.js'
import { Gate, LONG_TIMEOUT_MS, openCache } from '../helpers.js'
import {
  type AdapterFactories,
  AMBIENT_LIBRARIES,
  type AmbientLibrary,
  type AmbientLibraryFactories,
} from './ambient-library.js'

const fixture = PostgresFixture.forSuite()
// Every price starts at 350. The constraint on `code` is deferred, so that a duplicate fails only at the commit.
beforeAll(() =>
  fixture.server.sql(`
    create table prices (id int primary key, cents int, code int unique deferrable initially deferred);
    insert into prices select id, 350, id from generate_series(1, 200) id`),
)

let lastId = 0

describe.each(AMBIENT_LIBRARIES)('the cache with %s', (libraryName) => {
  let library: AmbientLibrary
  /** What the library passed to its adapter's factory, such as MikroORM's `orm.em`. */
  let adapterArgument: unknown
  /** Creates another adapter for the library, with the same argument. */
  let createAdapter: (factories: AdapterFactories) => AmbientTransactions
  beforeAll(async () => {
    const libraries: AmbientLibraryFactories = (await import(new URL('ambient.ts', ORMS_FOLDER).href)).libraries
    const recordingFactory = (factoryName: keyof AdapterFactories) => (argument: unknown) => {
      adapterArgument = argument
      createAdapter = (factories) => factories[factoryName](argument as never)
      return createAdapter(exportedAdapters)
    }
    library = await libraries[libraryName](fixture.server.url, {
      typeormTransactions: recordingFactory('typeormTransactions'),
      sequelizeTransactions: recordingFactory('sequelizeTransactions'),
      mikroOrmTransactions: recordingFactory('mikroOrmTransactions'),
    })
  })
  afterAll(() => library?.close())

  /** Opens a cache for an unused row. `reportedCommits` gets true for each commit, and false for each rollback. */
  function setUpWith(adapter: AmbientTransactions, options: NamespaceOptions<number, unknown> = {}) {
    const id = ++lastId
    const { ambientTransactions, ends: reportedCommits } = recordTransactionEnds(adapter)
    const cache = openCache({ ambientTransactions })
    const load = async () => (await library.query(`select cents from prices where id = ${id}`))[0]?.cents
    const prices = cache.namespace('prices', { load, loadTimeoutMs: LONG_TIMEOUT_MS, ttlMs: 600_000, ...options })

    const updateRow = (assignment: string) =>
      prices.update(id, () => library.query(`update prices set ${assignment} where id = ${id}`))
    /** Starts a request outside any transaction. The returned function makes it read the price, from any context. */
    const startOtherRequest = () => {
      const gate = new Gate()
      const reading = gate.wait().then(() => prices.get(id))
      return () => Promise.resolve(gate.open()).then(() => reading)
    }
    return { id, cache, prices, updateRow, startOtherRequest, reportedCommits }
  }

  describe('and its adapter', () => {
    const setUp = (options?: NamespaceOptions<number, unknown>) => setUpWith(createAdapter(exportedAdapters), options)

    it('serves a write that is rolled back only to its own transaction', async () => {
      const { id, prices, updateRow, startOtherRequest, reportedCommits } = setUp()
      const readInOtherRequest = startOtherRequest()

      const transaction = library.transactional(async () => {
        await updateRow('cents = 1')
        expect(await prices.get(id)).toBe(1)
        expect(await readInOtherRequest()).toBe(350)
        throw new Error('a later step fails')
      })
      await expect(transaction).rejects.toThrow('a later step fails')

      expect(await prices.get(id)).toBe(350)
      expect(reportedCommits).toEqual([false])
    })

    it.each(['read-after-write', 'strong'] as const)(
      'serves and caches the new row with %s after the commit of a write in a savepoint',
      async (consistency) => {
        const { id, prices, updateRow, startOtherRequest, reportedCommits } = setUp({ consistency })
        const readInOtherRequest = startOtherRequest()

        await library.transactional(async () => {
          await library.savepoint(() => updateRow('cents = 400'))
          expect(await readInOtherRequest()).toBe(350)
        })

        expect(reportedCommits).toEqual([true])
        expect(await prices.get(id)).toBe(400)
        expect(await prices.get(id)).toBe(400)
        expect(prices.stats.hits).toBe(1)
      },
    )

    it('invalidates the key even if the commit fails', async () => {
      const { id, prices, updateRow, startOtherRequest, reportedCommits } = setUp()
      const readInOtherRequest = startOtherRequest()

      // The other request caches the row. Then the commit fails, because row 200 already has this code.
      await expect(library.transactional(() => updateRow('code = 200').then(readInOtherRequest))).rejects.toThrow()

      expect(reportedCommits).toEqual([false])
      await prices.get(id)
      expect(prices.stats.hits).toBe(0)
    })

    it('invalidates immediately in code that outlives its transaction', async () => {
      const { id, prices } = setUp()
      const invalidateInEndedTransaction = await library.transactional(() =>
        library.savepoint(async () => AsyncResource.bind(() => prices.invalidate(id))),
      )
      await prices.get(id)

      await invalidateInEndedTransaction()

      await prices.get(id)
      expect(prices.stats.hits).toBe(0)
    })

    it('serves a request that shares its load with code that outlives its transaction', async () => {
      const { id, prices } = setUp()
      const readInEndedTransaction = await library.transactional(async () => AsyncResource.bind(() => prices.get(id)))

      expect(await Promise.all([readInEndedTransaction(), prices.get(id)])).toEqual([350, 350])
    })

    if (libraryName === 'Sequelize') {
      it('invalidates before the afterCommit hooks run', async () => {
        const { id, prices } = setUp()
        const readPrices = [await prices.get(id)]

        await library.transactional(() => {
          const tx = library.tx() as unknown as { afterCommit(hook: () => unknown): void }
          tx.afterCommit(async () => readPrices.push(await prices.get(id)))
          return library.query(`update prices set cents = 400 where id = ${id}`).then(() => prices.invalidate(id))
        })

        expect(readPrices).toEqual([350, 400])
      })
    }

    it('caches the committed row after a miss in a transaction, with hitsInTransactions', async () => {
      const { id, cache, prices, updateRow } = setUp({ hitsInTransactions: true })

      await library.transactional(() => updateRow('cents = 400').then(() => prices.get(id)))

      await waitUntil('a transaction gets a hit', async () => {
        expect(await library.transactional(() => prices.get(id))).toBe(400)
        return prices.stats.hits > 0
      })
      expect(cache.events).toEqual([])
    })
  })

  it('sees a commit, and serves the unchanged row, if only the savepoint of a write is rolled back', async () => {
    const { id, prices, updateRow, reportedCommits } = setUpWith(library.ambientTransactions)

    await library.transactional(async () => {
      const savepoint = library.savepoint(async () => {
        await updateRow('cents = 1')
        expect(await prices.get(id)).toBe(1)
        throw new Error('a later step fails')
      })
      await expect(savepoint).rejects.toThrow('a later step fails')
      expect(reportedCommits).toEqual([])
    })

    expect(await prices.get(id)).toBe(350)
    expect(reportedCommits).toEqual([true])
  })

  it('invalidates at the end of the outermost transaction after a write in a nested savepoint', async () => {
    const { id, prices, updateRow, startOtherRequest } = setUpWith(library.ambientTransactions)
    const readInOtherRequest = startOtherRequest()

    await library.transactional(async () => {
      await library.savepoint(() => library.savepoint(() => updateRow('cents = 400')))
      expect(await readInOtherRequest()).toBe(350)
    })

    expect(await prices.get(id)).toBe(400)
  })

  it.each([true, false])(
    'reports the end of a transaction to several caches with shared and separate adapters (commits: %s)',
    async (commits) => {
      const sharedAdapter = createAdapter(exportedAdapters)
      const setups = [sharedAdapter, sharedAdapter, createAdapter(exportedAdapters)].map((adapter) =>
        setUpWith(adapter),
      )

      const transaction = library.transactional(async () => {
        for (const { updateRow, prices, id } of setups) await updateRow('cents = 400').then(() => prices.get(id))
        if (!commits) throw new Error('a later step fails')
      })
      const hasCommitted = await transaction.then(
        () => true,
        () => false,
      )

      expect(hasCommitted).toBe(commits)
      for (const { reportedCommits, prices, id } of setups) {
        expect(await prices.get(id)).toBe(commits ? 400 : 350)
        expect(reportedCommits).toEqual([commits])
      }
    },
  )

  if (libraryName === 'typeorm-transactional') {
    it('sees a rollback if the connection is lost, although the ROLLBACK fails too', async () => {
      const { id, prices, updateRow, reportedCommits } = setUpWith(library.ambientTransactions)

      const transaction = library.transactional(async () => {
        await updateRow('cents = 1')
        await library.query('select pg_terminate_backend(pg_backend_pid())')
      })
      await expect(transaction).rejects.toThrow('terminating connection')

      expect(await prices.get(id)).toBe(350)
      expect(reportedCommits).toEqual([false])
    })

    it.each(['the data source', 'a repository', 'a query runner'])(
      'rejects %s in place of the entity manager',
      async (objectName) => {
        const { dataSource } = Object(library.tx())
        const wrongObject =
          { 'the data source': dataSource, 'a repository': dataSource.getRepository('counters') }[objectName] ??
          dataSource.createQueryRunner()
        const { id, prices } = setUpWith(exportedAdapters.typeormTransactions(() => wrongObject))

        await expect(prices.get(id)).rejects.toThrow(
          "manager must be a function that returns the caller's EntityManager",
        )
      },
    )
  }

  if (libraryName === 'MikroORM') {
    it('rejects a fork in place of orm.em', () => {
      expect(() => exportedAdapters.mikroOrmTransactions(Object(adapterArgument).fork())).toThrow(
        'orm.em: a fork does not see',
      )
    })

    it('caches no row of a transaction whose events the adapter does not receive', async () => {
      const { id, prices } = setUpWith(library.ambientTransactions)

      const transaction = Object(adapterArgument)
        .fork({ freshEventManager: true })
        .transactional(async () => {
          await library.query(`update prices set cents = 1 where id = ${id}`)
          expect(await prices.get(id)).toBe(1)
          throw new Error('a later step fails')
        })
      await expect(transaction).rejects.toThrow('a later step fails')

      expect(await prices.get(id)).toBe(350)
    })
  }

  it("fence.admit works in the library's transaction, and rejects a stale token", async () => {
    const fence = postgresFence()
    await fence.install(fixture.createPool())
    const admit = (token: number) =>
      library.transactional(() =>
        fence.admit(library.tx(), { key: libraryName, claim: `${token}`, holder: 'test', token }),
      )

    await admit(2)
    await expect(admit(1)).rejects.toThrow(StaleTokenError)
  })
})
