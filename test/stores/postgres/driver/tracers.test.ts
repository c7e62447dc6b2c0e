// A tracer such as Sentry hands the application a Proxy of its client. Fences and write-behind must work through such
// wrappers, and must leave the client as they found it.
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

const DIVISION_BY_ZERO = '22012'
const IN_FAILED_SQL_TRANSACTION = '25P02'

const fixture = PostgresFixture.forSuite()
const Sentry = createRequire(ORMS_FOLDER)('@sentry/core')
const spanDescriptions: string[] = []

beforeAll(async () => {
  await fixture.server.sql('create table saved (name text)')

  // Without a DSN, the client sends nothing.
  const client = new Sentry.ServerRuntimeClient({ tracesSampleRate: 1, integrations: [], stackParser: () => [] })
  Sentry.setCurrentClient(client)
  client.on('spanEnd', (span: unknown) => spanDescriptions.push(Sentry.spanToJSON(span).description))
})

function openClient(driver = postgres): postgres.Sql {
  const sql = driver(fixture.server.url, { max: 2, onnotice() {} })
  onTestFinished(() => sql.end({ timeout: 1 }))
  return sql
}

const withSentry = (sql: postgres.Sql): postgres.Sql =>
  Sentry.instrumentPostgresJsSql(sql, { requireParentSpan: false })
const insert = (tx: postgres.TransactionSql, name: string) => tx`insert into saved values (${name})`
const countRows = async (name: string) => (await fixture.server.sql('select from saved where name = $1', [name])).length

/** Returns a Proxy of `target` in which one member is replaced. */
const withMember = <T extends object>(target: T, name: string, member: unknown): T =>
  new Proxy(target, { get: (_, key) => (key === name ? member : Reflect.get(target, key)) })

/** Like a wrapper that times statements: `tx.unsafe` sends its statement at once, and returns an ordinary promise. */
const withTimingWrapper = (sql: postgres.Sql): postgres.Sql =>
  withMember(sql, 'begin', (...args: ((tx: unknown) => unknown)[]) =>
    sql.begin((tx) => args.at(-1)?.(withMember(tx, 'unsafe', async (...query: [string]) => tx.unsafe(...query)))),
  )

/** Runs three fenced transactions, with a first, a repeated and a higher token. */
async function expectFencedWritesToCommit(sql: postgres.Sql): Promise<void> {
  const fence = postgresFence()
  const name = uniqueName()
  for (const token of [1, 1, 2]) await fence.transaction(sql, makeGrant(name, 'a', token), (tx) => insert(tx, name))
  expect(await countRows(name)).toBe(3)
}

describe.each([
  [3, postgres],
  [4, postgres4 as unknown as typeof postgres],
])('postgres.js %i', (version, driver) => {
  it('behind Sentry, fenced transactions leave the client unchanged, and on version 3 they are traced', async () => {
    const plain = openClient(driver)
    const sql = withSentry(plain)
    const propertiesBefore = Object.getOwnPropertyDescriptors(plain)
    spanDescriptions.length = 0

    await expectFencedWritesToCommit(sql)

    expect(Object.getOwnPropertyDescriptors(plain)).toEqual(propertiesBefore)
    if (version === 3) expect(spanDescriptions.filter((text) => text.startsWith('insert into saved'))).toHaveLength(3)
  })

  it('behind Sentry, nested savepoints in fenced transactions are committed', async () => {
    const fence = postgresFence()
    const name = uniqueName()
    const sql = withSentry(openClient(driver))
    const insertInSavepoints = (tx: postgres.TransactionSql) =>
      tx.savepoint((outer) => outer.savepoint('named', (inner) => insert(inner, name)))

    await fence.transaction(sql, makeGrant(name, 'a'), insertInSavepoints)
    await sql.begin((tx) => fence.admit(tx, makeGrant(name, 'a')).then(() => insertInSavepoints(tx)))

    expect(await countRows(name)).toBe(2)
  })

  it('behind Sentry, admit leaves no span open', async () => {
    const fence = postgresFence()
    const sql = withSentry(openClient(driver))
    const openSpans = new Set()
    await fence.install(fixture.createPool())
    // `on` returns the function that unsubscribes.
    onTestFinished(Sentry.getClient().on('spanStart', (span: unknown) => openSpans.add(span)))
    onTestFinished(Sentry.getClient().on('spanEnd', (span: unknown) => openSpans.delete(span)))

    await sql.begin((tx) => fence.admit(tx, makeGrant(uniqueName(), 'a')))

    expect(openSpans.size).toBe(0)
  })

  it('behind a wrapper that returns ordinary promises, writes commit, and only admit on version 3 warns', async () => {
    const name = uniqueName()
    const warnings = captureWarnings()
    const sql = withTimingWrapper(openClient(driver))

    await expectFencedWritesToCommit(sql)
    expect(warnings).toEqual([])

    await sql.begin((tx) =>
      postgresFence()
        .admit(tx, makeGrant(name, 'a'))
        .then(() => insert(tx, name)),
    )
    expect(await countRows(name)).toBe(1)
    expect(warnings).toEqual(version === 3 ? [expect.stringContaining('HOLDFAST_UNGUARDED_TRANSACTION')] : [])
  })

  it('behind a wrapper that drops the options of unsafe, only version 4 counts as guarded', async () => {
    const isGuarded = await openClient(driver).begin((tx) =>
      guardExistingTransaction(withMember(tx, 'unsafe', async (text: string) => tx.unsafe(text)) as never),
    )

    expect(isGuarded).toBe(version === 4)
  })

  it('behind a timing wrapper, admit rejects in an aborted transaction, with no unhandled rejection', async () => {
    const transaction = withTimingWrapper(openClient(driver)).begin(async (tx) => {
      // This error aborts the transaction, so admit's first statement fails. On version 3, that is the guard's probe.
      await tx`select 1 / 0`.catch(() => {})
      await expect(postgresFence().admit(tx, makeGrant(uniqueName(), 'a'))).rejects.toMatchObject({
        code: IN_FAILED_SQL_TRANSACTION,
      })
    })

    await expect(transaction).rejects.toMatchObject({ code: DIVISION_BY_ZERO })
  })
})

it('behind Sentry, write-behind sets no property on the client', async () => {
  const name = uniqueName()
  const writtenProperties = new Set<string | symbol>()
  const sql = withSentry(
    new Proxy(openClient(postgres4 as never), {
      defineProperty: (target, key, value) => writtenProperties.add(key) && Reflect.defineProperty(target, key, value),
    }),
  )
  writtenProperties.clear() // ignores the properties that Sentry has set

  const cache = createCache()
  onTestFinished(() => cache.close())
  const writeBehind = postgresJournal(sql, { everyMs: 10, save: async (tx) => void (await insert(tx, name)) })
  await cache.namespace(name, { writeBehind }).set('a', 1)
  await waitUntil('the save', async () => (await countRows(name)) === 1)

  expect([...writtenProperties]).toEqual([])
})

it('fenced transactions add no own property `unsafe` to a client that inherits it', async () => {
  const plain = openClient()
  const sql = Object.setPrototypeOf(plain.bind(undefined), plain)

  await expectFencedWritesToCommit(sql)

  expect(Object.hasOwn(sql, 'unsafe')).toBe(false)
})

it('fenced transactions commit behind a Proxy whose wrappers look up their method at each call', async () => {
  const plain = openClient()
  const unsafe: typeof plain.unsafe = (...values) => plain.unsafe(...values)

  await expectFencedWritesToCommit(
    new Proxy(plain, { get: (_, name) => (name === 'unsafe' ? unsafe : Reflect.get(plain, name)) }),
  )
})

it('a connection of pg that is wrapped in a new Proxy at each checkout gets only one error listener', async () => {
  const fence = postgresFence()
  const pool = fixture.createPool({ max: 1 })
  const tracedPool = {
    query: pool.query.bind(pool),
    connect: async () => new Proxy(await pool.connect(), {}),
  } as pg.Pool
  const countErrorListeners = () =>
    fence.transaction(tracedPool, makeGrant(uniqueName(), 'a'), (tx) => tx.listenerCount('error'))

  const countsByCheckout = [await countErrorListeners(), await countErrorListeners(), await countErrorListeners()]

  expect(countsByCheckout).toEqual([1, 1, 1])
})
