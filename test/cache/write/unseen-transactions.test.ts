// The transactions that docs/guides/cache-transactions.md says to wrap in `cache.transaction`, and the events
// in which a TypeORM subscriber may invalidate, on Postgres.
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import * as adapters from '../../../src/cache/index.js'
import type { AmbientTransactions } from '../../../src/cache/types.js'
import { PostgresFixture } from '../../stores/postgres/harness.js'
import { loadAmbientLibraries } from '../../stores/shared/sql/opened-orm.js'
import { Gate, LONG_TIMEOUT_MS, openCache } from '../helpers.js'
import type { AmbientLibrary } from './ambient-library.js'

const bench = PostgresFixture.forSuite()
beforeAll(() =>
  bench.server.sql(`
    create table counters (id int primary key, n int);
    insert into counters select id, 0 from generate_series(1, 100) id`),
)

let lastId = 0

/** Sets a counter from 0 to 1 in a transaction, and calls `invalidate` before the commit. */
type Change = (id: number, invalidate: () => Promise<unknown>) => Promise<unknown>

/** Returns the cached counter after `change`. Another request reads it between the invalidation and the commit. */
async function cachedAfter(change: Change, isWrapped: boolean, ambientTransactions?: AmbientTransactions) {
  const id = ++lastId
  const cache = openCache(ambientTransactions ? { ambientTransactions } : {})
  const load = async () => (await bench.server.sql('select n from counters where id = $1', [id]))[0]?.n
  const counters = cache.namespace('counters', { load, loadTimeoutMs: LONG_TIMEOUT_MS, ttlMs: 600_000 })
  const gate = new Gate()
  const otherRequest = gate.wait().then(() => counters.get(id))
  const run = () =>
    change(id, async () => {
      await counters.invalidate(id)
      gate.open()
      await otherRequest
    })
  await (isWrapped ? cache.transaction(run) : run())
  return counters.get(id)
}

describe.each(['typeorm-transactional', 'nestjs-cls'] as const)('TypeORM with %s', (name) => {
  let library: AmbientLibrary
  beforeAll(async () => {
    library = await (await loadAmbientLibraries())[name](bench.server.url, adapters)
  })
  afterAll(() => library?.close())

  /** A subscriber invalidates in `event`, while `save` runs inside `around`. */
  const saveWithSubscriber =
    (event: string, around = (save: () => Promise<unknown>) => save()): Change =>
    async (id, invalidate) => {
      const { subscribers } = Object(library.tx()).dataSource
      subscribers.push({ [event]: invalidate })
      await around(() => Object(library.tx()).save('counters', { id, n: 1 })).finally(() => subscribers.pop())
    }

  const changes: Record<string, Change> = {
    'dataSource.transaction': (id, invalidate) =>
      Object(library.tx()).dataSource.transaction(async (tx: Pick<AmbientLibrary, 'query'>) => {
        await tx.query(`update counters set n = 1 where id = ${id}`)
        await invalidate()
      }),
    'save with a subscriber': saveWithSubscriber('afterUpdate'),
  }

  it.each(Object.entries(changes))(
    "outside @Transactional(), TypeORM's %s leaves the old row cached, unless it is wrapped",
    async (_, change) => {
      expect(await cachedAfter(change, false, library.ambientTransactions)).toBe(0)
      expect(await cachedAfter(change, true, library.ambientTransactions)).toBe(1)
    },
  )

  it.each([
    ['beforeTransactionStart', 'old'],
    ['afterTransactionStart', 'old'],
    ['beforeUpdate', 'new'],
    ['afterUpdate', 'new'],
    ['beforeTransactionCommit', name === 'typeorm-transactional' ? 'old' : 'new'],
    ['afterTransactionCommit', 'new'],
  ])('under @Transactional(), an invalidation in %s leaves the %s row cached', async (event, row) => {
    const change = saveWithSubscriber(event, library.transactional)
    expect(await cachedAfter(change, false, library.ambientTransactions)).toBe(row === 'old' ? 0 : 1)
  })
})

it.each(['nestjs-cls with Prisma', 'nestjs-cls with Drizzle'] as const)(
  '%s leaves the old row cached, unless its transaction is wrapped',
  async (name) => {
    const { transactional, query, close } = await (await loadAmbientLibraries())[name](bench.server.url)
    onTestFinished(async () => void (await close()))
    const change: Change = (id, invalidate) =>
      transactional(() => query(`update counters set n = 1 where id = ${id}`).then(invalidate))
    expect([await cachedAfter(change, false), await cachedAfter(change, true)]).toEqual([0, 1])
  },
)
