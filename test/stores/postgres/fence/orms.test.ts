// Runs the shared tests of fences and idempotency records on Postgres, in the transactions of each ORM and driver.
import postgres from 'postgres'
import postgres4 from 'postgres4'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { onceInTransaction } from '../../../../src/idempotency/index.js'
import { createClientExecutor } from '../../../../src/stores/postgres/driver/application-transaction.js'
import { postgresFence, postgresRecords, postgresStore } from '../../../../src/stores/postgres/index.js'
import { type Client, defineEntryPointTests, type Engine } from '../../../fence/entry-point-cases.js'
import { waitUntil } from '../../../servers/waiting.js'
import { LATEST_ORMS, loadOrms, ORMS, POSTGRES_ONLY_ORMS } from '../../shared/sql/opened-orm.js'
import { defineOrmTests } from '../../shared/sql/orm-cases.js'
import { createPgPool } from '../clients.js'
import { makeGrant, PostgresFixture } from '../harness.js'
import { definePrisma8Tests } from './prisma8-cases.js'
import { defineRareStatementTests } from './rare-statement-cases.js'

// The pools of all entry points are open together, with up to ten connections each.
const fixture = PostgresFixture.forSuite({ settings: ['max_connections = 600'] })
beforeAll(() => fixture.server.sql('create table notes (id text primary key)'))

const ormOptions = () => ({ engine: 'postgres', url: fixture.server.url }) as const
const hasNote = async (id: string) => (await fixture.server.sql('select from notes where id = $1', [id])).length > 0

defineOrmTests([...ORMS, ...POSTGRES_ONLY_ORMS, ...LATEST_ORMS], {
  ormOptions,
  createFence: (table) => postgresFence({ table }),
  createRecords: (table) => fixture.closeAfterSuite(postgresRecords(fixture.createPool(), { table })),
  createStore: postgresStore,
  leases: () => fixture.closeAfterSuite(postgresStore(fixture.createPool())),
  hasNote,
})
defineRareStatementTests([...ORMS, 'Prisma 7', ...LATEST_ORMS], fixture)
definePrisma8Tests(fixture, hasNote)

it('a Prisma extension with a transaction per statement is rejected, and the error says what to pass', async () => {
  const orm = await (await loadOrms()).prismaWithTenant(ormOptions())
  onTestFinished(async () => void (await orm.close()))
  const fence = postgresFence({ table: 'fence_0' })
  const grant = makeGrant('tenant', 'a')
  await fence.install(fixture.createPool())
  await fixture.createStore().acquire({ ...grant, ttlMs: 60_000 })
  const records = fixture.closeAfterSuite(postgresRecords(fixture.createPool()))

  for (const call of [
    (tx: never) => fence.admit(tx, grant),
    (tx: never) => fence.whileHeld(tx, grant),
    (tx: never) => onceInTransaction(tx, records, { key: 'k', fingerprint: 'f' }, async () => 1),
  ]) {
    await expect(orm.transaction<unknown>((tx) => call(tx as never))).rejects.toThrow(
      'pass a tx of the unwrapped client',
    )
  }
})

describe('every entry point', () => {
  const queryValue = async (tx: unknown, sql: string) =>
    (await createClientExecutor(tx).query(sql)).rows[0]?.[0] as string | undefined
  const createNoteWriter = (tx: unknown) => (id: string) => queryValue(tx, `insert into notes values ('${id}')`)

  function openPg({ user, max = 10 }: { user?: string; max?: number } = {}): Client {
    const url = Object.assign(new URL(fixture.server.url), user && { username: user })
    const pool = createPgPool(url.href, { max })
    return {
      async transaction(work) {
        const tx = await pool.connect()
        try {
          await tx.query('begin')
          const result = await work(tx as never, createNoteWriter(tx))
          await tx.query('commit')
          return result
        } finally {
          await tx.query('rollback').then(() => tx.release(), tx.release)
        }
      },
      close: () => pool.end(),
    }
  }

  const wrapPostgresJs = (sql: Pick<postgres.Sql, 'begin' | 'end'>): Client => ({
    transaction: (work) => sql.begin((tx) => work(tx as never, createNoteWriter(tx))),
    close: () => sql.end({ timeout: 1 }),
  })
  /** For `fence.transaction`, which opens its own transaction on `pool`. */
  const wrapPool = (pool: { end(): unknown }): Client => ({
    pool,
    transaction: Promise.reject,
    close: () => pool.end(),
  })

  const engine: Engine = {
    createFence: postgresFence,
    async install(fence) {
      await fence.install(fixture.createPool() as never)
      await fixture.server.sql(`create role first login; create role second login;
        grant select, insert, update on holdfast_fence, notes to first, second`)
    },
    queryValue,
    connectionIdSql: 'select pg_backend_pid()::text as id',
    async killConnection(pid) {
      const terminateSql = 'select pg_terminate_backend(pid) from pg_stat_activity where pid = $1'
      await waitUntil(
        'the backend has exited',
        async () => (await fixture.server.sql(terminateSql, [pid])).length === 0,
      )
    },
    hasNote,
    driver: openPg,
    raisesTokenOutsideTransaction: true,
    waitForLockWaits: (count) =>
      waitUntil(
        'lock waits',
        async () => (await fixture.server.sql('select from pg_locks where not granted')).length >= count,
      ),
    async admitWithRowLock(tx, grant) {
      const fence = postgresFence()
      const { sql, params } = fence.statement(grant)
      fence.verify((await createClientExecutor(tx).query(sql, params)).rows)
    },
    lockTimeoutStatements: [
      ["set local lock_timeout = '3s'", /due to lock timeout/],
      ["set local statement_timeout = '3s'", /due to statement timeout/],
    ],
    lockTimeoutSql: "select current_setting('lock_timeout') as ms",
  }

  const closeClients = defineEntryPointTests(engine, {
    'fence.transaction on pg': () => wrapPool(createPgPool(fixture.server.url)),
    'fence.transaction on postgres.js 3': () => wrapPool(postgres(fixture.server.url)),
    'fence.transaction on postgres.js 4': () => wrapPool(postgres4(fixture.server.url)),
    pg: openPg,
    'postgres.js 3': () => wrapPostgresJs(postgres(fixture.server.url)),
    'postgres.js 4': () => wrapPostgresJs(postgres4(fixture.server.url) as never),
    ...Object.fromEntries(
      ([...ORMS, ...LATEST_ORMS, 'Drizzle on postgres.js', 'Drizzle on postgres.js 4'] as const).map((name) => [
        name,
        async () => (await (await loadOrms())[name](ormOptions())) as unknown as Client,
      ]),
    ),
  })
  afterAll(closeClients)
})
