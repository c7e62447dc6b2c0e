// A tracer hands the application a Proxy of its client. Holdfast must leave that client as it found it.
import { createRequire } from 'node:module'
import type pg from 'pg'
import postgres from 'postgres'
import postgres4 from 'postgres4'
import { beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { createCache } from '../../../../src/cache/index.js'
import { guardExistingTransaction } from '../../../../src/stores/postgres/driver/postgres-js-guard.js'
import { postgresFence, postgresJournal } from '../../../../src/stores/postgres/index.js'
import { captureWarnings } from '../../../core/capture-warnings.js'
import { waitUntil } from '../../../servers/waiting.js'
import { ORMS_FOLDER } from '../../shared/sql/opened-orm.js'
import { makeGrant, PostgresFixture, uniqueName } from '../harness.js'

const bench = PostgresFixture.forSuite()
const Sentry = createRequire(ORMS_FOLDER)('@sentry/core')
const spans: string[] = []

beforeAll(async () => {
  await bench.server.sql('create table saved (name text)')
  // Without a DSN, the client sends nothing.
  const client = new Sentry.ServerRuntimeClient({ tracesSampleRate: 1, integrations: [], stackParser: () => [] })
  Sentry.setCurrentClient(client)
  client.on('spanEnd', (span: unknown) => spans.push(Sentry.spanToJSON(span).description))
})

function open(connect = postgres): postgres.Sql {
  const sql = connect(bench.server.url, { max: 2, onnotice() {} })
  onTestFinished(() => sql.end({ timeout: 1 }))
  return sql
}

const withSentry = (sql: postgres.Sql): postgres.Sql =>
  Sentry.instrumentPostgresJsSql(sql, { requireParentSpan: false })
const insert = (tx: postgres.TransactionSql, name: string) => tx`insert into saved values (${name})`
const countOf = async (name: string) => (await bench.server.sql('select from saved where name = $1', [name])).length

const replacing = <T extends object>(target: T, name: string, member: unknown): T =>
  new Proxy(target, { get: (_, key) => (key === name ? member : Reflect.get(target, key)) })

/** Like a wrapper that times statements: `tx.unsafe` sends its statement at once, and returns an ordinary promise. */
const timed = (sql: postgres.Sql): postgres.Sql =>
  replacing(sql, 'begin', (...values: ((tx: unknown) => unknown)[]) =>
    sql.begin((tx) => values.at(-1)?.(replacing(tx, 'unsafe', async (...query: [string]) => tx.unsafe(...query)))),
  )

/** Runs three fenced transactions, and expects their writes. */
async function writeFenced(sql: postgres.Sql): Promise<void> {
  const [fence, name] = [postgresFence(), uniqueName()]
  for (const token of [1, 1, 2]) await fence.transaction(sql, makeGrant(name, 'a', token), (tx) => insert(tx, name))
  expect(await countOf(name)).toBe(3)
}

describe.each([
  [3, postgres],
  [4, postgres4 as unknown as typeof postgres],
])('postgres.js %i', (version, connect) => {
  it('behind Sentry is unchanged by fenced transactions, whose statements are traced', async () => {
    const plain = open(connect)
    const sql = withSentry(plain)
    const before = Object.getOwnPropertyDescriptors(plain)
    spans.length = 0
    await writeFenced(sql)
    expect(Object.getOwnPropertyDescriptors(plain)).toEqual(before)
    if (version === 3) expect(spans.filter((text) => text.startsWith('insert into saved'))).toHaveLength(3)
  })

  it('behind Sentry commits the savepoints of fenced transactions', async () => {
    const [fence, name, sql] = [postgresFence(), uniqueName(), withSentry(open(connect))]
    const nested = (tx: postgres.TransactionSql) => tx.savepoint((a) => a.savepoint('named', (b) => insert(b, name)))
    await fence.transaction(sql, makeGrant(name, 'a'), nested)
    await sql.begin((tx) => fence.admit(tx, makeGrant(name, 'a')).then(() => nested(tx)))
    expect(await countOf(name)).toBe(2)
  })

  it('behind Sentry ends every span of admit', async () => {
    const [fence, sql, unended] = [postgresFence(), withSentry(open(connect)), new Set()]
    await fence.install(bench.createPool())
    onTestFinished(Sentry.getClient().on('spanStart', (span: unknown) => unended.add(span)))
    onTestFinished(Sentry.getClient().on('spanEnd', (span: unknown) => unended.delete(span)))
    await sql.begin((tx) => fence.admit(tx, makeGrant(uniqueName(), 'a')))
    expect(unended.size).toBe(0)
  })

  it('behind a wrapper that returns ordinary promises commits, and only admit on version 3 warns', async () => {
    const [name, printed] = [uniqueName(), captureWarnings()]
    const sql = timed(open(connect))
    await writeFenced(sql)
    expect(printed).toEqual([])
    await sql.begin((tx) =>
      postgresFence()
        .admit(tx, makeGrant(name, 'a'))
        .then(() => insert(tx, name)),
    )
    expect(await countOf(name)).toBe(1)
    expect(printed).toEqual(version === 3 ? [expect.stringContaining('HOLDFAST_UNGUARDED_TRANSACTION')] : [])
  })

  it('behind a wrapper that drops the options of unsafe counts as guarded only on version 4', async () => {
    const isGuarded = await open(connect).begin((tx) =>
      guardExistingTransaction(replacing(tx, 'unsafe', async (text: string) => tx.unsafe(text)) as never),
    )
    expect(isGuarded).toBe(version === 4)
  })

  it("behind such a wrapper rejects admit if the guard's statement fails, without an unhandled rejection", async () => {
    const failing = timed(open(connect)).begin(async (tx) => {
      await tx`select 1 / 0`.catch(() => {})
      await expect(postgresFence().admit(tx, makeGrant(uniqueName(), 'a'))).rejects.toMatchObject({ code: '25P02' })
    })
    await expect(failing).rejects.toMatchObject({ code: '22012' })
  })

  it('behind Sentry is never written to by write-behind', async () => {
    const [name, written] = [uniqueName(), new Set<string | symbol>()]
    const sql = withSentry(
      new Proxy(open(connect), {
        defineProperty: (target, key, value) => written.add(key) && Reflect.defineProperty(target, key, value),
      }),
    )
    written.clear()
    const cache = createCache()
    onTestFinished(() => cache.close())
    const writeBehind = postgresJournal(sql, { everyMs: 10, save: async (tx) => void (await insert(tx, name)) })
    await cache.namespace(name, { writeBehind }).set('a', 1)
    await waitUntil('the save', async () => (await countOf(name)) === 1)
    expect([...written]).toEqual([])
  })
})

it('a client that inherits unsafe has no such property after fenced transactions', async () => {
  const plain = open()
  const sql = Object.setPrototypeOf(plain.bind(undefined), plain)
  await writeFenced(sql)
  expect(Object.hasOwn(sql, 'unsafe')).toBe(false)
})

it('fenced transactions work behind a Proxy whose wrappers look up their method at each call', async () => {
  const plain = open()
  const unsafe: typeof plain.unsafe = (...values) => plain.unsafe(...values)
  await writeFenced(new Proxy(plain, { get: (_, name) => (name === 'unsafe' ? unsafe : Reflect.get(plain, name)) }))
})

it('a connection of pg that is wrapped in a new Proxy at each checkout gets only one error listener', async () => {
  const [fence, pool] = [postgresFence(), bench.createPool({ max: 1 })]
  const traced = { query: pool.query.bind(pool), connect: async () => new Proxy(await pool.connect(), {}) } as pg.Pool
  const listeners = () => fence.transaction(traced, makeGrant(uniqueName(), 'a'), (tx) => tx.listenerCount('error'))
  expect([await listeners(), await listeners(), await listeners()]).toEqual([1, 1, 1])
})
