// The option `ambientTransactions`, and the fill of `hitsInTransactions`. Each case also runs in `cache.transaction`.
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

const UNCOMMITTED = 99

/** Like a pooled connection, the object can serve one transaction after another. */
interface Connection {
  end?: ((isCommitted: boolean) => Promise<void>) | undefined
}

function setUp(options: NamespaceOptions<number, Row> = {}, changed: Partial<AmbientTransactions> = {}) {
  const clock = new VirtualClock()
  const table = new Table()
  const storage = createAsyncStorage<Connection>()
  const ambientTransactions: AmbientTransactions<Connection> = {
    current: () => storage.getStore(),
    onEnd: (connection, end) => void Object.assign(connection, { end }),
    ...changed,
  }
  const cache = openCache({ clock, ambientTransactions })
  const inside = createAsyncStorage<true>()
  const load = async (id: number) => {
    const row = await table.load(id)
    return { ...(row as Row), ...(inside.getStore() && { version: UNCOMMITTED }) }
  }
  const rows = cache.namespace<number, Row>('rows', { load, ...options })
  const ambient = <Result>(work: () => Promise<Result>, connection: Connection = {}) =>
    inside.run(true, () =>
      storage.run(connection, async () => {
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
  const explicit = <Result>(work: () => Promise<Result>) => cache.transaction(() => inside.run(true, work))
  const outside = AsyncLocalStorage.snapshot()
  const seen = (id: number) => outside(() => versionOf(rows.get(id)))
  const hidden = <Result>(work: () => Result) => inside.run(true, work)
  return { clock, table, cache, rows, ambient, explicit, hidden, seen }
}

type World = ReturnType<typeof setUp>
const ENTRANCES: Record<string, (world: World, work: () => Promise<unknown>) => Promise<unknown>> = {
  'cache.transaction': ({ explicit }, work) => explicit(work),
  'an ambient transaction': ({ ambient }, work) => ambient(work),
  'an ambient transaction inside cache.transaction': ({ cache, ambient }, work) =>
    cache.transaction(() => ambient(work)),
  'cache.transaction inside an ambient transaction': ({ cache, ambient }, work) =>
    ambient(() => cache.transaction(work)),
}

/** Rows that only a query with the tenant in its async context can see. */
function tenantRows(cache: World['cache'], options: NamespaceOptions<number, string[]> = {}, name = 'blocked') {
  const tenant = createAsyncStorage<string>()
  const countries = ['XX']
  const load = async (_: number) => (tenant.getStore() === undefined ? [] : [...countries])
  const blocked = cache.namespace(name, { load, ...options })
  return { countries, blocked, load, asTenant: <Result>(work: () => Result) => tenant.run('shop', work) }
}

describe.each(Object.entries(ENTRANCES))('in %s', (entrance, enter) => {
  it.each(['eventual', 'read-after-write', 'strong'] as const)(
    'a row that is rolled back is not served with %s',
    async (consistency) => {
      const world = setUp({ consistency })
      const { rows, seen } = world
      await seen(1)
      const failing = enter(world, async () => {
        expect([await versionOf(rows.get(1)), await versionOf(rows.get(2))]).toEqual([UNCOMMITTED, UNCOMMITTED])
        throw new Error('rolled back')
      })
      await expect(failing).rejects.toThrow('rolled back')
      expect([await seen(1), await seen(2)]).toEqual([1, 1])
    },
  )

  it.each(['invalidate', 'update'] as const)('%s removes an old row that was cached before the commit', async (how) => {
    const world = setUp()
    const { rows, table, seen } = world
    await enter(world, async () => {
      await (how === 'update' ? rows.update(1, async () => {}) : rows.invalidate(1))
      expect(await seen(1)).toBe(1)
      table.write(1)
    })
    expect(await seen(1)).toBe(2)
  })

  it('a strong key is read from the database until the transaction ends, and is cached afterwards', async () => {
    const world = setUp({ consistency: 'strong' })
    const { rows, table, seen } = world
    await enter(world, async () => {
      await rows.update(1, async () => {})
      await rows.update(1, async () => {})
      await seen(1)
      table.write(1)
      expect(await seen(1)).toBe(2)
    })
    expect([await seen(1), await seen(1), rows.stats.hits]).toEqual([2, 2, 1])
  })

  it('the invalidation of a failed transaction is repeated, because it may commit late', async () => {
    const world = setUp()
    const { clock, rows, table, seen } = world
    await enter(world, () => rows.invalidate(1).then(() => Promise.reject(new Error('timeout')))).catch(() => {})
    await seen(1)
    table.write(1)
    await clock.advance(10_000)
    expect(await seen(1)).toBe(2)
  })

  it("a reload keeps its caller's tenant, and leaves a miss if the outermost transaction is the application's", async () => {
    const world = setUp()
    const { blocked, countries, asTenant } = tenantRows(world.cache)
    await asTenant(() => blocked.get(1))
    countries.push('YY')
    await asTenant(() => enter(world, () => blocked.invalidate(1, { reload: true })))
    expect(await asTenant(() => blocked.get(1))).toEqual(['XX', 'YY'])
    expect(blocked.stats.hits).toBe(entrance.endsWith('cache.transaction') ? 1 : 0)
  })

  it("with hitsInTransactions, the namespace's loader fills a miss once, after the transaction", async () => {
    const world = setUp({ hitsInTransactions: true })
    const { clock, rows, table } = world
    const own = (id: number) => new Table().load(id) as Promise<Row>
    await enter(world, async () => {
      await rows.get(1, own)
      await clock.advance(100)
      await rows.get(1, own)
      expect(table.loads).toBe(0)
    })
    await clock.advance(100)
    await enter(world, () => rows.get(1, own))
    await clock.advance(100)
    expect([table.loads, rows.stats.hits]).toEqual([1, 1])
  })

  it('with hitsInTransactions, a loader that needs the tenant leaves a miss', async () => {
    const world = setUp()
    const { blocked, asTenant } = tenantRows(world.cache, { hitsInTransactions: true })
    await asTenant(() => enter(world, () => blocked.get(1)))
    await world.clock.advance(100)
    expect(await asTenant(() => blocked.get(1))).toEqual(['XX'])
    expect([blocked.stats, world.cache.events]).toMatchObject([{ hits: 0, discardedLoads: 1, failedLoads: 0 }, []])
  })
})

describe('the fill of hitsInTransactions', () => {
  it('follows a private load that timed out and finished later', async () => {
    const { clock, cache, rows, table } = setUp({ hitsInTransactions: true })
    const gate = table.holdNextLoad()
    await expect(clock.advanceUntil(cache.transaction(() => rows.get(1)))).rejects.toThrow(LoadTimeoutError)
    gate.open()
    await clock.advance(100)
    expect([await cache.transaction(() => versionOf(rows.get(1))), rows.stats.hits]).toEqual([1, 1])
  })

  it('is left out if the private load failed', async () => {
    const { clock, rows, table, explicit } = setUp({ hitsInTransactions: true })
    await expect(explicit(() => rows.get(1, () => Promise.reject(new Error('no connection'))))).rejects.toThrow()
    await clock.advance(100)
    expect(table.loads).toBe(0)
  })

  it('does not cache the rows of an enclosing transaction that the cache cannot see', async () => {
    const { clock, cache, rows, hidden, seen } = setUp({ hitsInTransactions: true })
    await hidden(() => cache.transaction(() => rows.get(1)))
    await clock.advance(100)
    expect(await seen(1)).toBe(1)
  })

  it.each(['key', 'tag', 'namespace'])(
    "does not take a tenant's empty result as proof after its %s was invalidated",
    async (what) => {
      const { clock, cache } = setUp()
      const { blocked, countries, asTenant } = tenantRows(cache, { hitsInTransactions: true, tags: () => ['all'] })
      countries.length = 0
      const insert = async () => {
        await blocked.get(1)
        countries.push('YY')
        await (what === 'key' ? blocked.invalidate(1) : what === 'tag' ? cache.invalidateTag('all') : blocked.clear())
      }
      await asTenant(() => cache.transaction(insert))
      await clock.advance(100)
      expect([blocked.stats.loads, await asTenant(() => blocked.get(1))]).toEqual([1, ['YY']])
    },
  )

  it.each(['returns nothing', 'throws'])(
    'that %s without a tenant does not answer a read that joins it',
    async (how) => {
      const { cache } = setUp()
      const { load, asTenant } = tenantRows(cache)
      const gate = new Gate()
      const blocked = cache.namespace('joined', {
        hitsInTransactions: true,
        async load(id: number) {
          const rows = await load(id)
          if (rows.length > 0) return rows
          await gate.wait()
          return how === 'throws' ? Promise.reject(new Error('no tenant')) : rows
        },
      })
      await asTenant(() => cache.transaction(() => blocked.get(1)))
      const joining = asTenant(() => blocked.get(1))
      await gate.reached
      gate.open()
      expect(await joining).toEqual(['XX'])
    },
  )

  it('does not delay the transaction, and reports its failure', async () => {
    const { clock, cache, rows, table, explicit } = setUp({ hitsInTransactions: true })
    const gate = await explicit(() => rows.get(1).then(() => table.holdNextLoad()))
    table.error = new Error('down')
    gate.open()
    await clock.advance(100)
    expect(cache.eventTypes()).toEqual(['load-failed'])
  })

  it('is left out without the option, and without a loader of the namespace', async () => {
    const { clock, cache, rows, table, explicit } = setUp()
    const bare = cache.namespace<number, Row | undefined>('bare', { hitsInTransactions: true })
    await explicit(() => Promise.all([rows.get(1), bare.get(1, table.load)]))
    await clock.advance(100)
    expect([table.loads, cache.eventTypes()]).toEqual([2, []])
  })
})

it('no reload runs in the async context of a finished transaction, whose connection may serve another one', async () => {
  const connection: Connection = {}
  let open: Connection | undefined
  const { rows, ambient, table, seen } = setUp({}, { current: () => open })
  await seen(1)
  await ambient(async () => {
    open = connection
    await rows.invalidate(table.write(1).id, { reload: true })
    open = undefined
  }, connection)
  expect(await seen(1)).toBe(2)
})

it('a connection that serves a second transaction defers its invalidations again', async () => {
  const { rows, table, ambient, seen } = setUp()
  const connection: Connection = {}
  for (const version of [2, 3]) {
    const stale = connection.end
    await ambient(async () => {
      await rows.invalidate(1)
      await stale?.(true)
      await rows.invalidate(2)
      await Promise.all([seen(1), seen(2)])
      table.write(1)
      table.write(2)
    }, connection)
    expect([await seen(1), await seen(2)]).toEqual([version, version])
  }
})

it('cache.transaction inside an ambient transaction invalidates at its own end, and again at the outer end', async () => {
  const { cache, rows, table, ambient, seen } = setUp()
  await seen(1)
  await ambient(async () => {
    // The inner transaction may use another connection, and commit by itself.
    await cache.transaction(() => rows.invalidate(table.write(1).id))
    expect(await seen(1)).toBe(2)
    table.write(1)
  })
  expect(await seen(1)).toBe(3)
})

it('concurrent transactions each send their own invalidations', async () => {
  const { rows, table, ambient, seen } = setUp()
  const gate = new Gate()
  const slow = ambient(() => rows.invalidate(1).then(() => gate.wait().then(() => table.write(1))))
  await seen(2)
  await ambient(() => rows.invalidate(table.write(2).id))
  expect([await seen(1), await seen(2)]).toEqual([1, 2])
  gate.open()
  await slow
  expect(await seen(1)).toBe(2)
})

it.each(['invalidate', 'update'] as const)(
  'if the end is never reported, %s takes effect after 30 seconds, with an event',
  async (how) => {
    const { clock, cache, rows, table, ambient, seen } = setUp({ ttlMs: 600_000 }, { onEnd() {} })
    await ambient(() => (how === 'update' ? rows.update(1, async () => {}) : rows.invalidate(1)))
    await seen(1)
    table.write(1)
    await clock.advance(30_000)
    expect(await seen(1)).toBe(2)
    expect(cache.events).toMatchObject([{ type: 'invalidation-delayed', namespace: 'rows', keys: [1] }])
  },
)

it('a transaction that has ended causes no event later', async () => {
  const { clock, cache, rows, ambient } = setUp()
  await ambient(() => rows.invalidate(1))
  await clock.advance(60_000)
  expect(cache.events).toEqual([])
})

it('if onEnd calls end immediately, invalidations are sent immediately', async () => {
  const { rows, table, ambient, seen } = setUp({}, { onEnd: (_, end) => void end(true) })
  await seen(1)
  await ambient(async () => {
    await rows.invalidate(table.write(1).id)
    expect(await seen(1)).toBe(2)
  })
})

it('if onEnd throws, every call in that transaction fails', async () => {
  const onEnd = vi.fn(() => {
    throw new Error('no hooks')
  })
  const { rows, ambient } = setUp({}, { onEnd })
  await ambient(async () => {
    await expect(rows.get(1)).rejects.toThrow('no hooks')
    await expect(rows.invalidate(1)).rejects.toThrow('no hooks')
  })
})

it.each([true, 'id', Promise.resolve()])('current must return an object, not %s', async (result) => {
  const { rows } = setUp({}, { current: () => result })
  await expect(rows.get(1)).rejects.toThrow('the result of ambientTransactions.current must be the open')
})

it.each([
  ['current', null],
  ['onEnd', { current() {} }],
])('ambientTransactions needs the function %s', (name, ambientTransactions) => {
  expect(() => createCache({ ambientTransactions } as never)).toThrow(`ambientTransactions.${name} must be a function`)
})

it.each(['before', 'during'])(
  'if a request begins a transaction %s its shared load, it keeps its tenant, and shares and caches nothing',
  async (when) => {
    const request = createAsyncStorage<{ transaction?: object }>()
    const current = () => request.getStore()?.transaction
    const gate = new Gate()
    const load = (_: number) =>
      gate.wait().then(() => (current() ? 'uncommitted' : request.getStore() ? 'committed' : 'no tenant'))
    const cache = openCache({ ambientTransactions: { current, onEnd() {} } })
    const rows = cache.namespace('rows', { load })
    const other = () => request.run({}, () => rows.get(1))
    const state = {}
    const reads = [request.run(state, () => rows.get(1)), other()]
    if (when === 'during') await gate.reached
    Object.assign(state, { transaction: {} })
    gate.open()
    expect([...(await Promise.all(reads)), await other()]).toEqual(['uncommitted', 'committed', 'committed'])
    expect(cache.events).toEqual([])
  },
)

it.each([{ hitsInTransactions: true }, { verifyRate: 1 }])(
  'the background load of %o caches nothing that its loader reads from another namespace',
  async (options) => {
    const { clock, cache } = setUp()
    const { blocked, asTenant } = tenantRows(cache, { hitsInTransactions: true })
    const outer = cache.namespace('outer', { ...options, load: (id: number) => blocked.get(id) })
    if ('verifyRate' in options) {
      await asTenant(() => outer.get(1))
      await blocked.invalidate(1)
      await asTenant(() => outer.get(1))
    } else {
      await asTenant(() => cache.transaction(() => outer.get(1)))
    }
    await clock.advance(100)
    expect([outer.stats.loads, await asTenant(() => blocked.get(1))]).toEqual([2, ['XX']])
  },
)

it("a shared load keeps its request's async context", async () => {
  const tenant = createAsyncStorage<string>()
  const tenants = setUp().cache.namespace('tenants', { load: (_: number) => tenant.getStore() })
  expect(await tenant.run('a', () => tenants.get(1))).toBe('a')
})

it('verifyRate checks the hits of transactions', async () => {
  const { clock, cache, rows, table, ambient, seen } = setUp({ hitsInTransactions: true, verifyRate: 1 })
  await seen(1)
  table.write(1)
  await ambient(() => rows.get(1))
  await clock.advance(15_000)
  expect(cache.eventTypes()).toEqual(['stale-entry'])
})
