// @module-tag servers
// The cache cannot see some ORM transactions, so it invalidates before their commit and a stale row can stay cached.
// These tests confirm the advice of docs/guides/cache-transactions.md on Postgres: which transactions to wrap in
// `cache.transaction`, and in which events a TypeORM subscriber may invalidate.
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import * as adapters from '../../../src/cache/index.js'
import type { AmbientTransactions } from '../../../src/cache/types.js'
import { PostgresFixture } from '../../stores/postgres/harness.js'
import { loadAmbientLibraries } from '../../stores/shared/sql/opened-orm.js'
import { Gate, LONG_TIMEOUT_MS, openCache } from '../helpers.js'
import type { AmbientLibrary } from './ambient-library.js'

const fixture = PostgresFixture.forSuite()
beforeAll(() =>
  fixture.server.sql(`
    create table counters (id int primary key, n int);
    insert into counters select id, 0 from generate_series(1, 100) id`),
)

/** The counter's value before and after the change. */
const STALE = 0
const FRESH = 1

let lastId = 0

/** Sets a counter from 0 to 1 in a transaction, and calls `invalidate` before the commit. */
type Change = (id: number, invalidate: () => Promise<unknown>) => Promise<unknown>

/** Returns the cached counter after `change`. Another request reads it between the invalidation and the commit. */
async function readAfterChange(
  change: Change,
  wrapping: 'wrapped' | 'unwrapped',
  ambientTransactions: AmbientTransactions | false = false,
) {
  const id = ++lastId
  const cache = openCache({ ambientTransactions })
  const load = async () => (await fixture.server.sql('select n from counters where id = $1', [id]))[0]?.n
  const counters = cache.namespace('counters', { load, loadTimeoutMs: LONG_TIMEOUT_MS, ttlMs: 600_000 })

  const gate = new Gate()
  const otherRequest = gate.wait().then(() => counters.get(id))
  const run = () =>
    change(id, async () => {
      await counters.invalidate(id)
      gate.open()
      await otherRequest
    })
  await (wrapping === 'wrapped' ? cache.transaction(run) : run())

  return counters.get(id)
}

describe.each(['typeorm-transactional', 'nestjs-cls'] as const)('TypeORM with %s', (libraryName) => {
  let library: AmbientLibrary
  beforeAll(async () => {
    library = await (await loadAmbientLibraries())[libraryName](fixture.server.url, adapters)
  })
  afterAll(() => library?.close())

  /** Calls TypeORM's `save` through `runSave`, with a subscriber that invalidates in `event`. */
  const saveWithSubscriber =
    (event: string, runSave = (save: () => Promise<unknown>) => save()): Change =>
    async (id, invalidate) => {
      const { subscribers } = Object(library.tx()).dataSource
      subscribers.push({ [event]: invalidate })
      await runSave(() => Object(library.tx()).save('counters', { id, n: 1 })).finally(() => subscribers.pop())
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
    "outside @Transactional(), TypeORM's %s leaves a stale row cached, unless it is wrapped in cache.transaction",
    async (_, change) => {
      expect(await readAfterChange(change, 'unwrapped', library.ambientTransactions)).toBe(STALE)
      expect(await readAfterChange(change, 'wrapped', library.ambientTransactions)).toBe(FRESH)
    },
  )

  it.each([
    ['beforeTransactionStart', 'stale'],
    ['afterTransactionStart', 'stale'],
    ['beforeUpdate', 'fresh'],
    ['afterUpdate', 'fresh'],
    ['beforeTransactionCommit', libraryName === 'typeorm-transactional' ? 'stale' : 'fresh'],
    ['afterTransactionCommit', 'fresh'],
  ])('under @Transactional(), an invalidation in %s leaves a %s row cached', async (event, freshness) => {
    const change = saveWithSubscriber(event, library.transactional)

    expect(await readAfterChange(change, 'unwrapped', library.ambientTransactions)).toBe(
      freshness === 'stale' ? STALE : FRESH,
    )
  })
})

it.each(['nestjs-cls with Prisma', 'nestjs-cls with Drizzle'] as const)(
  '%s leaves a stale row cached, unless its transaction is wrapped in cache.transaction',
  async (libraryName) => {
    const { transactional, query, close } = await (await loadAmbientLibraries())[libraryName](fixture.server.url)
    onTestFinished(async () => void (await close()))
    const change: Change = (id, invalidate) =>
      transactional(() => query(`update counters set n = 1 where id = ${id}`).then(invalidate))

    expect(await readAfterChange(change, 'unwrapped')).toBe(STALE)
    expect(await readAfterChange(change, 'wrapped')).toBe(FRESH)
  },
)
