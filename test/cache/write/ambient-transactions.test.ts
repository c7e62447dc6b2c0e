// How the cache behaves inside transactions, on a fake database. With the `ambientTransactions` option, the application
// opens a transaction itself and reports its end. The first cases also run in `cache.transaction`, and nested.
//
// With `hitsInTransactions`, the cache loads a transaction's misses again after the transaction has ended. This
// deferred fill runs outside the caller's async context, and is stored only if both loads return the same value.
import { AsyncLocalStorage } from 'node:async_hooks'
import { describe, expect, it, vi } from 'vitest'
import {
  type AmbientTransactions,
  createCache,
  LoadTimeoutError,
  type NamespaceOptions,
} from '../../../src/cache/index.js'
import { VirtualClock } from '../../../src/testing/index.js'
import { createAsyncStorage } from '../../async-storage.js'
import { Gate, openCache, type Row, Table, versionOf } from '../helpers.js'

/** The version that a load returns inside a database transaction. It must never be cached. */
const UNCOMMITTED = 99

/** Like a pooled connection, the object can serve one transaction after another. */
interface Connection {
  end?: ((isCommitted: boolean) => Promise<void>) | undefined
}

function setUp(options: NamespaceOptions<number, Row> = {}, adapterOverrides: Partial<AmbientTransactions> = {}) {
  const clock = new VirtualClock()
  const table = new Table()
  const currentConnection = createAsyncStorage<Connection>()
  const ambientTransactions: AmbientTransactions<Connection> = {
    current: () => currentConnection.getStore(),
    onEnd: (connection, end) => void Object.assign(connection, { end }),
    ...adapterOverrides,
  }
  const cache = openCache({ clock, ambientTransactions })

  const databaseTransaction = createAsyncStorage<true>()
  const load = async (id: number) => {
    const row = await table.load(id)
    return { ...(row as Row), ...(databaseTransaction.getStore() && { version: UNCOMMITTED }) }
  }
  const rows = cache.namespace<number, Row>('rows', { load, ...options })

  const inAmbientTransaction = <Result>(work: () => Promise<Result>, connection: Connection = {}) =>
    databaseTransaction.run(true, () =>
      currentConnection.run(connection, async () => {
        let isCommitted = false
        try {
          const result = await work()
          isCommitted = true
          return result
        } finally {
          await connection.end?.(isCommitted)
        }
      }),
    )
  const inCacheTransaction = <Result>(work: () => Promise<Result>) =>
    cache.transaction(() => databaseTransaction.run(true, work))
  /** Runs `work` in a database transaction that the cache does not know of. */
  const inUnseenTransaction = <Result>(work: () => Result) => databaseTransaction.run(true, work)

  const runOutside = AsyncLocalStorage.snapshot()
  /** Returns the version that another request gets from the cache, outside any transaction. */
  const readOutside = (id: number) => runOutside(() => versionOf(rows.get(id)))

  return { clock, table, cache, rows, inAmbientTransaction, inCacheTransaction, inUnseenTransaction, readOutside }
}

type Fixture = ReturnType<typeof setUp>
const TRANSACTION_KINDS: Record<string, (fixture: Fixture, work: () => Promise<unknown>) => Promise<unknown>> = {
  'cache.transaction': ({ inCacheTransaction }, work) => inCacheTransaction(work),
  'an ambient transaction': ({ inAmbientTransaction }, work) => inAmbientTransaction(work),
  'an ambient transaction inside cache.transaction': ({ cache, inAmbientTransaction }, work) =>
    cache.transaction(() => inAmbientTransaction(work)),
  'cache.transaction inside an ambient transaction': ({ cache, inAmbientTransaction }, work) =>
    inAmbientTransaction(() => cache.transaction(work)),
}

/** A list of blocked countries that needs a tenant in the async context. Without one, the loader returns no rows. */
function setUpTenant(cache: Fixture['cache'], options: NamespaceOptions<number, string[]> = {}, name = 'blocked') {
  const tenant = createAsyncStorage<string>()
  const countries = ['XX']
  const load = async (_: number) => (tenant.getStore() === undefined ? [] : [...countries])
  const blocklist = cache.namespace(name, { load, ...options })
  return { countries, blocklist, load, asTenant: <Result>(work: () => Result) => tenant.run('shop', work) }
}

describe.each(Object.entries(TRANSACTION_KINDS))('in %s', (kind, inTransaction) => {
  it.each(['eventual', 'read-after-write', 'strong'] as const)(
    'with %s consistency, a row that is rolled back is not served afterwards',
    async (consistency) => {
      const fixture = setUp({ consistency })
      const { rows, readOutside } = fixture
      await readOutside(1) // key 1 is cached, and key 2 is not

      const transaction = inTransaction(fixture, async () => {
        expect(await versionOf(rows.get(1))).toBe(UNCOMMITTED)
        expect(await versionOf(rows.get(2))).toBe(UNCOMMITTED)
        throw new Error('rolled back')
      })
      await expect(transaction).rejects.toThrow('rolled back')

      expect(await readOutside(1)).toBe(1)
      expect(await readOutside(2)).toBe(1)
    },
  )

  it.each(['invalidate', 'update'] as const)(
    '%s removes a stale row that another request cached before the commit',
    async (method) => {
      const fixture = setUp()
      const { rows, table, readOutside } = fixture

      await inTransaction(fixture, async () => {
        await (method === 'update' ? rows.update(1, async () => {}) : rows.invalidate(1))
        expect(await readOutside(1)).toBe(1)
        table.write(1)
      })

      expect(await readOutside(1)).toBe(2)
    },
  )

  it('an updated strong key is read from the database until the transaction ends, and cached afterwards', async () => {
    const fixture = setUp({ consistency: 'strong' })
    const { rows, table, readOutside } = fixture

    await inTransaction(fixture, async () => {
      await rows.update(1, async () => {})
      await rows.update(1, async () => {})
      await readOutside(1)
      table.write(1)
      expect(await readOutside(1)).toBe(2)
    })

    expect(await readOutside(1)).toBe(2)
    expect(await readOutside(1)).toBe(2)
    expect(rows.stats.hits).toBe(1)
  })

  it('the invalidation of a failed transaction is repeated after 10 seconds, because it may commit late', async () => {
    const fixture = setUp()
    const { clock, rows, table, readOutside } = fixture
    await inTransaction(fixture, () => rows.invalidate(1).then(() => Promise.reject(new Error('timeout')))).catch(
      () => {},
    )

    await readOutside(1)
    table.write(1) // the late commit
    await clock.advance(10_000)

    expect(await readOutside(1)).toBe(2)
  })

  it("a reload keeps its caller's tenant, and is skipped if the outermost transaction is ambient", async () => {
    const fixture = setUp()
    const { blocklist, countries, asTenant } = setUpTenant(fixture.cache)
    await asTenant(() => blocklist.get(1))
    countries.push('YY')

    await asTenant(() => inTransaction(fixture, () => blocklist.invalidate(1, { reload: true })))

    expect(await asTenant(() => blocklist.get(1))).toEqual(['XX', 'YY'])
    const isOutermostAmbient = !kind.endsWith('cache.transaction')
    expect(blocklist.stats.hits).toBe(isOutermostAmbient ? 0 : 1)
  })

  it("with hitsInTransactions, the namespace's loader fills a miss once, after the transaction", async () => {
    const fixture = setUp({ hitsInTransactions: true })
    const { clock, rows, table } = fixture
    // This loader reads another table, so `table.loads` counts only the loads of the namespace's loader.
    const transactionLoader = (id: number) => new Table().load(id) as Promise<Row>

    await inTransaction(fixture, async () => {
      await rows.get(1, transactionLoader)
      await clock.advance(100)
      await rows.get(1, transactionLoader)
      expect(table.loads).toBe(0)
    })
    await clock.advance(100)

    await inTransaction(fixture, () => rows.get(1, transactionLoader))
    await clock.advance(100)
    expect(table.loads).toBe(1)
    expect(rows.stats.hits).toBe(1)
  })

  it('with hitsInTransactions, the deferred fill is discarded if the loader needs the tenant', async () => {
    const fixture = setUp()
    const { blocklist, asTenant } = setUpTenant(fixture.cache, { hitsInTransactions: true })

    await asTenant(() => inTransaction(fixture, () => blocklist.get(1)))
    await fixture.clock.advance(100)

    expect(await asTenant(() => blocklist.get(1))).toEqual(['XX'])
    expect(blocklist.stats).toMatchObject({ hits: 0, discardedLoads: 1, failedLoads: 0 })
    expect(fixture.cache.events).toEqual([])
  })
})

describe('the deferred fill of hitsInTransactions', () => {
  it("caches the row if the transaction's load timed out and finished later", async () => {
    const { clock, cache, rows, table } = setUp({ hitsInTransactions: true })
    const loadGate = table.holdNextLoad()
    await expect(clock.advanceUntil(cache.transaction(() => rows.get(1)))).rejects.toThrow(LoadTimeoutError)

    loadGate.open()
    await clock.advance(100)

    expect(await cache.transaction(() => versionOf(rows.get(1)))).toBe(1)
    expect(rows.stats.hits).toBe(1)
  })

  it("is skipped if the transaction's load failed", async () => {
    const { clock, rows, table, inCacheTransaction } = setUp({ hitsInTransactions: true })

    await expect(
      inCacheTransaction(() => rows.get(1, () => Promise.reject(new Error('no connection')))),
    ).rejects.toThrow()
    await clock.advance(100)

    expect(table.loads).toBe(0)
  })

  it('does not cache the rows of an enclosing transaction that the cache cannot see', async () => {
    const { clock, cache, rows, inUnseenTransaction, readOutside } = setUp({ hitsInTransactions: true })

    await inUnseenTransaction(() => cache.transaction(() => rows.get(1)))
    await clock.advance(100)

    expect(await readOutside(1)).toBe(1)
  })

  // The transaction loads an empty list, and then inserts a row. A fill has no tenant, so it would also load an empty
  // list. The two loads would match, and the stale list would be cached.
  it.each(['key', 'tag', 'namespace'])(
    'is skipped if the transaction invalidates the %s after its load',
    async (target) => {
      const { clock, cache } = setUp()
      const { blocklist, countries, asTenant } = setUpTenant(cache, { hitsInTransactions: true, tags: () => ['all'] })
      countries.length = 0
      const readThenInsert = async () => {
        await blocklist.get(1)
        countries.push('YY')
        if (target === 'key') await blocklist.invalidate(1)
        else if (target === 'tag') await cache.invalidateTag('all')
        else await blocklist.clear()
      }

      await asTenant(() => cache.transaction(readThenInsert))
      await clock.advance(100)

      expect(blocklist.stats.loads).toBe(1)
      expect(await asTenant(() => blocklist.get(1))).toEqual(['YY'])
    },
  )

  it.each(['returns nothing', 'throws'])(
    "does not pass its outcome to a tenant's concurrent read, if the loader %s without a tenant",
    async (outcome) => {
      const { cache } = setUp()
      const { load, asTenant } = setUpTenant(cache)
      const fillGate = new Gate()
      const blocklist = cache.namespace('joined', {
        hitsInTransactions: true,
        async load(id: number) {
          const rows = await load(id)
          if (rows.length > 0) return rows
          // Only the fill gets here, because it has no tenant. It waits so that the read can join it.
          await fillGate.wait()
          return outcome === 'throws' ? Promise.reject(new Error('no tenant')) : rows
        },
      })

      await asTenant(() => cache.transaction(() => blocklist.get(1)))
      const joiningRead = asTenant(() => blocklist.get(1))
      await fillGate.reached
      fillGate.open()

      expect(await joiningRead).toEqual(['XX'])
    },
  )

  it('does not delay the transaction, and reports load-failed if it fails', async () => {
    const { clock, cache, rows, table, inCacheTransaction } = setUp({ hitsInTransactions: true })

    // The next load is the fill. The transaction would never return if it waited for that load.
    const fillGate = await inCacheTransaction(() => rows.get(1).then(() => table.holdNextLoad()))
    table.error = new Error('down')
    fillGate.open()
    await clock.advance(100)

    expect(cache.eventTypes()).toEqual(['load-failed'])
  })

  it('is skipped if the option is off, or if the namespace has no loader', async () => {
    const { clock, cache, rows, table, inCacheTransaction } = setUp()
    const withoutLoader = cache.namespace<number, Row | undefined>('bare', { hitsInTransactions: true })

    await inCacheTransaction(() => Promise.all([rows.get(1), withoutLoader.get(1, table.load)]))
    await clock.advance(100)

    expect(table.loads).toBe(2) // the transaction's own two loads
    expect(cache.eventTypes()).toEqual([])
  })
})

it('no reload runs in the async context of a finished transaction, whose connection may serve another one', async () => {
  const connection: Connection = {}
  let openTransaction: Connection | undefined
  const { rows, inAmbientTransaction, table, readOutside } = setUp({}, { current: () => openTransaction })
  await readOutside(1)

  // At the end, the adapter no longer sees the transaction, but a load in its context would still return UNCOMMITTED.
  await inAmbientTransaction(async () => {
    openTransaction = connection
    await rows.invalidate(table.write(1).id, { reload: true })
    openTransaction = undefined
  }, connection)

  expect(await readOutside(1)).toBe(2)
})

it('a connection that serves a second transaction defers its invalidations again', async () => {
  const { rows, table, inAmbientTransaction, readOutside } = setUp()
  const connection: Connection = {}

  for (const version of [2, 3]) {
    const endOfPreviousTransaction = connection.end
    await inAmbientTransaction(async () => {
      await rows.invalidate(1)
      // Reporting the previous transaction's end again must not end this one.
      await endOfPreviousTransaction?.(true)
      await rows.invalidate(2)
      await Promise.all([readOutside(1), readOutside(2)])
      table.write(1)
      table.write(2)
    }, connection)

    expect(await readOutside(1)).toBe(version)
    expect(await readOutside(2)).toBe(version)
  }
})

it('cache.transaction inside an ambient transaction invalidates at its own end, and again at the outer end', async () => {
  const { cache, rows, table, inAmbientTransaction, readOutside } = setUp()
  await readOutside(1)

  await inAmbientTransaction(async () => {
    // The inner transaction may use another connection, and commit by itself.
    await cache.transaction(() => rows.invalidate(table.write(1).id))
    expect(await readOutside(1)).toBe(2)
    table.write(1)
  })

  expect(await readOutside(1)).toBe(3)
})

it('concurrent ambient transactions each send their own invalidations when they end', async () => {
  const { rows, table, inAmbientTransaction, readOutside } = setUp()
  const commitGate = new Gate()
  const slowTransaction = inAmbientTransaction(() =>
    rows.invalidate(1).then(() => commitGate.wait().then(() => table.write(1))),
  )
  await readOutside(2)

  await inAmbientTransaction(() => rows.invalidate(table.write(2).id))
  expect(await readOutside(1)).toBe(1)
  expect(await readOutside(2)).toBe(2)

  commitGate.open()
  await slowTransaction
  expect(await readOutside(1)).toBe(2)
})

it.each(['invalidate', 'update'] as const)(
  'if the end of a transaction is never reported, %s takes effect after 30 seconds and reports invalidation-delayed',
  async (method) => {
    const { clock, cache, rows, table, inAmbientTransaction, readOutside } = setUp({ ttlMs: 600_000 }, { onEnd() {} })
    await inAmbientTransaction(() => (method === 'update' ? rows.update(1, async () => {}) : rows.invalidate(1)))
    await readOutside(1)
    table.write(1)

    await clock.advance(30_000)

    expect(await readOutside(1)).toBe(2)
    expect(cache.events).toMatchObject([{ type: 'invalidation-delayed', namespace: 'rows', keys: [1] }])
  },
)

it('a transaction whose end was reported causes no invalidation-delayed event later', async () => {
  const { clock, cache, rows, inAmbientTransaction } = setUp()

  await inAmbientTransaction(() => rows.invalidate(1))
  await clock.advance(60_000)

  expect(cache.events).toEqual([])
})

it('if onEnd calls end immediately, invalidations are sent immediately', async () => {
  const { rows, table, inAmbientTransaction, readOutside } = setUp({}, { onEnd: (_, end) => void end(true) })
  await readOutside(1)

  await inAmbientTransaction(async () => {
    await rows.invalidate(table.write(1).id)
    expect(await readOutside(1)).toBe(2)
  })
})

it('if onEnd throws, every call in that transaction rejects with its error', async () => {
  const onEnd = vi.fn(() => {
    throw new Error('no hooks')
  })
  const { rows, inAmbientTransaction } = setUp({}, { onEnd })

  await inAmbientTransaction(async () => {
    await expect(rows.get(1)).rejects.toThrow('no hooks')
    await expect(rows.invalidate(1)).rejects.toThrow('no hooks')
  })
})

it.each([true, 'id', Promise.resolve()])(
  'a read rejects if ambientTransactions.current returns %s instead of a transaction object',
  async (result) => {
    const { rows } = setUp({}, { current: () => result })

    await expect(rows.get(1)).rejects.toThrow('the result of ambientTransactions.current must be the open')
  },
)

it.each([
  ['current', null],
  ['onEnd', { current() {} }],
])('createCache rejects ambientTransactions without the %s function', (name, ambientTransactions) => {
  expect(() => createCache({ ambientTransactions } as never)).toThrow(`ambientTransactions.${name} must be a function`)
})

it.each(['before', 'during'])(
  'if a request begins a transaction %s a load that others have joined, only that request gets the uncommitted value',
  async (timing) => {
    const requestContext = createAsyncStorage<{ transaction?: object }>()
    const current = () => requestContext.getStore()?.transaction
    const loadGate = new Gate()
    // 'no tenant' would show that a load has lost its request's async context.
    const load = (_: number) =>
      loadGate.wait().then(() => (current() ? 'uncommitted' : requestContext.getStore() ? 'committed' : 'no tenant'))
    const cache = openCache({ ambientTransactions: { current, onEnd() {} } })
    const rows = cache.namespace('rows', { load })
    const readInOtherRequest = () => requestContext.run({}, () => rows.get(1))

    // Both reads start outside a transaction. The first request then begins one, without waiting for its read.
    const firstRequest = {}
    const reads = [requestContext.run(firstRequest, () => rows.get(1)), readInOtherRequest()]
    if (timing === 'during') await loadGate.reached
    Object.assign(firstRequest, { transaction: {} })
    loadGate.open()

    expect(await Promise.all(reads)).toEqual(['uncommitted', 'committed'])
    expect(await readInOtherRequest()).toBe('committed')
    expect(cache.events).toEqual([])
  },
)

it.each([{ hitsInTransactions: true }, { verifyRate: 1 }])(
  'the background load of %o caches nothing that its loader reads from another namespace',
  async (options) => {
    const { clock, cache } = setUp()
    const { blocklist, asTenant } = setUpTenant(cache, { hitsInTransactions: true })
    const outer = cache.namespace('outer', { ...options, load: (id: number) => blocklist.get(id) })

    // Each branch causes a background load of `outer`. It has no tenant, so it misses `blocklist` and gets no rows.
    if ('verifyRate' in options) {
      await asTenant(() => outer.get(1))
      await blocklist.invalidate(1)
      await asTenant(() => outer.get(1))
    } else {
      await asTenant(() => cache.transaction(() => outer.get(1)))
    }
    await clock.advance(100)

    expect(outer.stats.loads).toBe(2)
    expect(await asTenant(() => blocklist.get(1))).toEqual(['XX'])
  },
)

it("with ambientTransactions, a load outside a transaction keeps its request's async context", async () => {
  const tenant = createAsyncStorage<string>()
  const tenants = setUp().cache.namespace('tenants', { load: (_: number) => tenant.getStore() })

  expect(await tenant.run('a', () => tenants.get(1))).toBe('a')
})

it('verifyRate detects a stale hit inside a transaction', async () => {
  const { clock, cache, rows, table, inAmbientTransaction, readOutside } = setUp({
    hitsInTransactions: true,
    verifyRate: 1,
  })
  await readOutside(1)
  table.write(1) // without an invalidation

  await inAmbientTransaction(() => rows.get(1))
  await clock.advance(15_000) // a difference is checked again after 10 s before it is reported

  expect(cache.eventTypes()).toEqual(['stale-entry'])
})
