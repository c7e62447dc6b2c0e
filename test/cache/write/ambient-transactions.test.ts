// The option `ambientTransactions`, and the fill of `hitsInTransactions`. Each case also runs in `cache.transaction`.
import { AsyncLocalStorage } from 'node:async_hooks'
import { describe, expect, it, vi } from 'vitest'
import { type AmbientTransactions, createCache, type NamespaceOptions } from '../../../src/cache/index.js'
import { VirtualClock } from '../../../src/testing/index.js'
import { Gate, openCache, type Row, Table, versionOf } from '../helpers.js'

const UNCOMMITTED = 99

/** Like a pooled connection, the object can serve one transaction after another. */
interface Connection {
  end?: ((isCommitted: boolean) => Promise<void>) | undefined
}

function setUp(options: NamespaceOptions<number, Row> = {}, changed: Partial<AmbientTransactions> = {}) {
  const clock = new VirtualClock()
  const table = new Table()
  const storage = new AsyncLocalStorage<Connection>()
  const ambientTransactions: AmbientTransactions<Connection> = {
    current: () => storage.getStore(),
    onEnd: (connection, end) => void Object.assign(connection, { end }),
    ...changed,
  }
  const cache = openCache({ clock, ambientTransactions })
  const inside = new AsyncLocalStorage<true>()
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
  return { clock, table, cache, rows, ambient, explicit, seen }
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

describe.each(Object.entries(ENTRANCES))('in %s', (_, enter) => {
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

  it('a reload caches the committed row', async () => {
    const world = setUp()
    const { rows, table, seen } = world
    await seen(1)
    await enter(world, () => rows.invalidate(table.write(1).id, { reload: true }))
    expect([await seen(1), rows.stats.hits]).toEqual([2, 1])
  })

  it("with hitsInTransactions, the namespace's loader fills a miss once, after the transaction", async () => {
    const world = setUp({ hitsInTransactions: true })
    const { clock, rows, table } = world
    const own = async (id: number) => ({ id, version: 7, org: 'a' })
    await enter(world, async () => {
      await rows.update(1, () => rows.get(1, own))
      await clock.advance(100)
      expect([await versionOf(rows.get(1, own)), table.loads]).toEqual([7, 0])
      table.write(1)
    })
    await clock.advance(100)
    await enter(world, async () => expect(await versionOf(rows.get(1, own))).toBe(2))
    await clock.advance(100)
    expect([table.loads, rows.stats.hits]).toEqual([1, 1])
  })
})

describe('the fill of hitsInTransactions', () => {
  it('follows a private load that failed', async () => {
    const { clock, rows, table, explicit } = setUp({ hitsInTransactions: true })
    await expect(explicit(() => rows.get(1, () => Promise.reject(new Error('no connection'))))).rejects.toThrow()
    await clock.advance(100)
    expect([table.loads, await explicit(() => versionOf(rows.get(1)))]).toEqual([1, 1])
  })

  it('does not delay the transaction, and reports its failure', async () => {
    const { clock, cache, rows, table, explicit } = setUp({ hitsInTransactions: true })
    const gate = await explicit(() => rows.get(1).then(() => table.holdNextLoad()))
    table.error = new Error('down')
    gate.open()
    await clock.advance(100)
    expect(cache.types()).toEqual(['load-failed'])
  })

  it('is left out without the option, and without a loader of the namespace', async () => {
    const { clock, cache, rows, table, explicit } = setUp()
    const bare = cache.namespace<number, Row | undefined>('bare', { hitsInTransactions: true })
    await explicit(() => Promise.all([rows.get(1), bare.get(1, table.load)]))
    await clock.advance(100)
    expect([table.loads, cache.types()]).toEqual([2, []])
  })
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

it('concurrent transactions each send their own invalidations', async () => {
  const { rows, table, ambient, seen } = setUp()
  const gate = new Gate()
  const slow = ambient(() => rows.invalidate(1).then(() => gate.pass().then(() => table.write(1))))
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
  'a shared load ignores a transaction that its request begins %s the load',
  async (when) => {
    const request = new AsyncLocalStorage<{ transaction?: object }>()
    const current = () => request.getStore()?.transaction
    const gate = new Gate()
    const load = (_: number) => gate.pass().then(() => (current() ? 'uncommitted' : 'committed'))
    const rows = openCache({ ambientTransactions: { current, onEnd() {} } }).namespace('rows', { load })
    const state = {}
    const read = request.run(state, () => rows.get(1))
    if (when === 'during') await gate.reached
    Object.assign(state, { transaction: {} })
    gate.open()
    expect([await read, await rows.get(1), rows.stats.hits]).toEqual(['committed', 'committed', 1])
  },
)

it("a shared load keeps its request's async context", async () => {
  const tenant = new AsyncLocalStorage<string>()
  const tenants = setUp().cache.namespace('tenants', { load: (_: number) => tenant.getStore() })
  expect(await tenant.run('a', () => tenants.get(1))).toBe('a')
})

it('verifyRate checks the hits of transactions', async () => {
  const { clock, cache, rows, table, ambient, seen } = setUp({ hitsInTransactions: true, verifyRate: 1 })
  await seen(1)
  table.write(1)
  await ambient(() => rows.get(1))
  await clock.advance(15_000)
  expect(cache.types()).toEqual(['stale-entry'])
})
