// Runs the exported adapters with the real libraries on Postgres, and also the copies that applications have.
import { AsyncResource } from 'node:async_hooks'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { AmbientTransactions, NamespaceOptions } from '../../../src/cache/index.js'
import * as exported from '../../../src/cache/index.js'
import { StaleTokenError } from '../../../src/index.js'
import { postgresFence } from '../../../src/stores/postgres/index.js'
import { waitUntil } from '../../servers/waiting.js'
import { PostgresFixture } from '../../stores/postgres/harness.js'
import { ORMS_FOLDER } from '../../stores/shared/sql/opened-orm.js'
import * as copies from '../adapters/copied-adapters.js'
import { recordTransactionEnds } from '../adapters/transaction-ends.js'
import { Gate, LONG_TIMEOUT_MS, openCache } from '../helpers.js'
import {
  type AdapterFactories,
  AMBIENT_LIBRARIES,
  type AmbientLibrary,
  type AmbientLibraryFactories,
} from './ambient-library.js'

const bench = PostgresFixture.forSuite()
beforeAll(() =>
  bench.server.sql(`
    create table prices (id int primary key, cents int, code int unique deferrable initially deferred);
    insert into prices select id, 350, id from generate_series(1, 200) id`),
)

let lastId = 0

describe.each(AMBIENT_LIBRARIES)('the cache with %s', (name) => {
  let library: AmbientLibrary
  /** Makes a further adapter, with the argument that the library was opened with. */
  let adapterFrom: (recipes: AdapterFactories) => AmbientTransactions
  let argument: unknown
  beforeAll(async () => {
    const libraries: AmbientLibraryFactories = (await import(new URL('ambient.ts', ORMS_FOLDER).href)).libraries
    const remembering = (adapter: keyof AdapterFactories) => (given: unknown) => {
      argument = given
      adapterFrom = (recipes) => recipes[adapter](given as never)
      return adapterFrom(exported)
    }
    library = await libraries[name](bench.server.url, {
      typeormTransactions: remembering('typeormTransactions'),
      sequelizeTransactions: remembering('sequelizeTransactions'),
      mikroOrmTransactions: remembering('mikroOrmTransactions'),
    })
  })
  afterAll(() => library?.close())

  function setUpWith(adapter: AmbientTransactions, options: NamespaceOptions<number, unknown> = {}) {
    const id = ++lastId
    const { ambientTransactions, ends } = recordTransactionEnds(adapter)
    const cache = openCache({ ambientTransactions })
    const load = async () => (await library.query(`select cents from prices where id = ${id}`))[0]?.cents
    const prices = cache.namespace('prices', { load, loadTimeoutMs: LONG_TIMEOUT_MS, ttlMs: 600_000, ...options })
    const write = (assignment: string) =>
      prices.update(id, () => library.query(`update prices set ${assignment} where id = ${id}`))
    // A request that has begun outside the transaction, and waits until it is asked to read.
    const otherRequest = () => {
      const gate = new Gate()
      const read = gate.wait().then(() => prices.get(id))
      return () => Promise.resolve(gate.open()).then(() => read)
    }
    return { id, cache, prices, write, otherRequest, ends }
  }

  describe.each([
    ['the exported adapter', exported],
    ['a copied adapter', copies],
  ])('and %s', (_, recipes) => {
    const setUp = (options?: NamespaceOptions<number, unknown>) => setUpWith(adapterFrom(recipes), options)

    it('never serves a row that was rolled back', async () => {
      const { id, prices, write, otherRequest, ends } = setUp()
      const read = otherRequest()
      const failing = library.transactional(async () => {
        await write('cents = 1')
        expect([await prices.get(id), await read()]).toEqual([1, 350])
        throw new Error('a later step fails')
      })
      await expect(failing).rejects.toThrow('a later step fails')
      expect([ends, await prices.get(id)]).toEqual([[false], 350])
    })

    it.each(['read-after-write', 'strong'] as const)(
      'serves and caches the new row with %s after the commit of a write in a savepoint',
      async (consistency) => {
        const { id, prices, write, otherRequest, ends } = setUp({ consistency })
        const read = otherRequest()
        await library.transactional(async () => {
          await library.savepoint(() => write('cents = 400'))
          expect(await read()).toBe(350)
        })
        expect(ends).toEqual([true])
        expect([await prices.get(id), await prices.get(id), prices.stats.hits]).toEqual([400, 400, 1])
      },
    )

    it('invalidates if the commit fails', async () => {
      const { id, prices, write, otherRequest, ends } = setUp()
      const read = otherRequest()
      await expect(library.transactional(() => write('code = 200').then(read))).rejects.toThrow()
      expect(ends).toEqual([false])
      await prices.get(id)
      expect(prices.stats.hits).toBe(0)
    })

    it('invalidates immediately in code that outlives its transaction', async () => {
      const { id, prices } = setUp()
      const late = await library.transactional(() =>
        library.savepoint(async () => AsyncResource.bind(() => prices.invalidate(id))),
      )
      await prices.get(id)
      await late()
      await prices.get(id)
      expect(prices.stats.hits).toBe(0)
    })

    it('serves a request that shares its load with code that outlives its transaction', async () => {
      const { id, prices } = setUp()
      const late = await library.transactional(async () => AsyncResource.bind(() => prices.get(id)))
      expect(await Promise.all([late(), prices.get(id)])).toEqual([350, 350])
    })

    if (name === 'Sequelize') {
      it('invalidates before the afterCommit hooks run', async () => {
        const { id, prices } = setUp()
        const seen = [await prices.get(id)]
        await library.transactional(() => {
          const tx = library.tx() as unknown as { afterCommit(hook: () => unknown): void }
          tx.afterCommit(async () => seen.push(await prices.get(id)))
          return library.query(`update prices set cents = 400 where id = ${id}`).then(() => prices.invalidate(id))
        })
        expect(seen).toEqual([350, 400])
      })
    }

    it('fills an entry of hitsInTransactions with the committed row', async () => {
      const { id, cache, prices, write } = setUp({ hitsInTransactions: true })
      await library.transactional(() => write('cents = 400').then(() => prices.get(id)))
      await waitUntil('a transaction gets a hit', async () => {
        expect(await library.transactional(() => prices.get(id))).toBe(400)
        return prices.stats.hits > 0
      })
      expect(cache.events).toEqual([])
    })
  })

  it('reports a commit, and serves the old row, after a write in a savepoint that is rolled back', async () => {
    const { id, prices, write, ends } = setUpWith(library.ambientTransactions)
    await library.transactional(async () => {
      const failing = library.savepoint(async () => {
        await write('cents = 1')
        expect(await prices.get(id)).toBe(1)
        throw new Error('a later step fails')
      })
      await expect(failing).rejects.toThrow('a later step fails')
      expect(ends).toEqual([])
    })
    expect([ends, await prices.get(id)]).toEqual([[true], 350])
  })

  it('waits for the outermost transaction after a write in a savepoint of a savepoint', async () => {
    const { id, prices, write, otherRequest } = setUpWith(library.ambientTransactions)
    const read = otherRequest()
    await library.transactional(async () => {
      await library.savepoint(() => library.savepoint(() => write('cents = 400')))
      expect(await read()).toBe(350)
    })
    expect(await prices.get(id)).toBe(400)
  })

  it.each([true, false])(
    'tells several caches, with shared, separate and copied adapters, of a commit: %s',
    async (commits) => {
      const shared = adapterFrom(exported)
      const all = [adapterFrom(copies), shared, shared, adapterFrom(exported), adapterFrom(copies)].map((adapter) =>
        setUpWith(adapter),
      )
      const outcome = library.transactional(async () => {
        for (const { write, prices, id } of all) await write('cents = 400').then(() => prices.get(id))
        if (!commits) throw new Error('a later step fails')
      })
      expect(
        await outcome.then(
          () => true,
          () => false,
        ),
      ).toBe(commits)
      for (const { ends, prices, id } of all)
        expect([ends, await prices.get(id)]).toEqual([[commits], commits ? 400 : 350])
    },
  )

  if (name === 'typeorm-transactional') {
    it('reports a rollback if the connection is lost, although the ROLLBACK fails too', async () => {
      const { id, prices, write, ends } = setUpWith(library.ambientTransactions)
      const failing = library.transactional(async () => {
        await write('cents = 1')
        await library.query('select pg_terminate_backend(pg_backend_pid())')
      })
      await expect(failing).rejects.toThrow('terminating connection')
      expect([ends, await prices.get(id)]).toEqual([[false], 350])
    })

    it.each(['the data source', 'a repository', 'a query runner'])(
      'rejects %s in place of the entity manager',
      async (what) => {
        const { dataSource } = Object(library.tx())
        const wrong =
          { 'the data source': dataSource, 'a repository': dataSource.getRepository('counters') }[what] ??
          dataSource.createQueryRunner()
        const { id, prices } = setUpWith(exported.typeormTransactions(() => wrong))
        await expect(prices.get(id)).rejects.toThrow(
          "manager must be a function that returns the caller's EntityManager",
        )
      },
    )
  }

  if (name === 'MikroORM') {
    it('rejects a fork in place of orm.em', () => {
      expect(() => exported.mikroOrmTransactions(Object(argument).fork())).toThrow('orm.em: a fork does not see')
    })

    it('caches no row of a transaction whose events it does not receive', async () => {
      const { id, prices } = setUpWith(library.ambientTransactions)
      const failing = Object(argument)
        .fork({ freshEventManager: true })
        .transactional(async () => {
          await library.query(`update prices set cents = 1 where id = ${id}`)
          expect(await prices.get(id)).toBe(1)
          throw new Error('a later step fails')
        })
      await expect(failing).rejects.toThrow('a later step fails')
      expect(await prices.get(id)).toBe(350)
    })
  }

  it('passes its transaction to fence.admit', async () => {
    const fence = postgresFence()
    await fence.install(bench.createPool())
    const admit = (token: number) =>
      library.transactional(() => fence.admit(library.tx(), { key: name, claim: `${token}`, holder: 'test', token }))
    await admit(2)
    await expect(admit(1)).rejects.toThrow(StaleTokenError)
  })
})
