// Fences and records in the transactions of ORMs and drivers on Postgres.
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

// The pools of all entrances are open together, with up to ten connections each.
const bench = PostgresFixture.forSuite({ settings: ['max_connections = 600'] })
beforeAll(() => bench.server.sql('create table notes (id text primary key)'))

const place = () => ({ engine: 'postgres', url: bench.server.url }) as const
const has = async (id: string) => (await bench.server.sql('select from notes where id = $1', [id])).length > 0

defineOrmTests([...ORMS, ...POSTGRES_ONLY_ORMS, ...LATEST_ORMS], {
  ormOptions: place,
  createFence: (table) => postgresFence({ table }),
  createRecords: (table) => bench.closeAfterSuite(postgresRecords(bench.createPool(), { table })),
  createStore: postgresStore,
  leases: () => bench.closeAfterSuite(postgresStore(bench.createPool())),
  hasNote: has,
})
defineRareStatementTests([...ORMS, 'Prisma 7', ...LATEST_ORMS], bench)
definePrisma8Tests(bench, has)

it('a Prisma extension that opens a transaction for each statement is rejected, with what to pass', async () => {
  const orm = await (await loadOrms()).prismaWithTenant(place())
  onTestFinished(async () => void (await orm.close()))
  const [fence, grant] = [postgresFence({ table: 'fence_0' }), makeGrant('tenant', 'a')]
  await fence.install(bench.createPool())
  await bench.createStore().acquire({ ...grant, ttlMs: 60_000 })
  const records = bench.closeAfterSuite(postgresRecords(bench.createPool()))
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

describe('every entrance', () => {
  const ask = async (tx: unknown, sql: string) =>
    (await createClientExecutor(tx).query(sql)).rows[0]?.[0] as string | undefined
  const writer = (tx: unknown) => (id: string) => ask(tx, `insert into notes values ('${id}')`)

  function driver({ user, max = 10 }: { user?: string; max?: number } = {}): Client {
    const url = Object.assign(new URL(bench.server.url), user && { username: user })
    const pool = createPgPool(url.href, { max })
    return {
      async transaction(work) {
        const tx = await pool.connect()
        try {
          await tx.query('begin')
          const result = await work(tx as never, writer(tx))
          await tx.query('commit')
          return result
        } finally {
          await tx.query('rollback').then(() => tx.release(), tx.release)
        }
      },
      close: () => pool.end(),
    }
  }

  const onPostgresJs = (sql: Pick<postgres.Sql, 'begin' | 'end'>): Client => ({
    transaction: (work) => sql.begin((tx) => work(tx as never, writer(tx))),
    close: () => sql.end({ timeout: 1 }),
  })
  const onPool = (pool: { end(): unknown }): Client => ({ pool, transaction: Promise.reject, close: () => pool.end() })

  const engine: Engine = {
    createFence: postgresFence,
    async install(fence) {
      await fence.install(bench.createPool() as never)
      await bench.server.sql(`create role first login; create role second login;
        grant select, insert, update on holdfast_fence, notes to first, second`)
    },
    queryValue: ask,
    connectionIdSql: 'select pg_backend_pid()::text as id',
    async killConnection(pid) {
      const terminate = 'select pg_terminate_backend(pid) from pg_stat_activity where pid = $1'
      await waitUntil('the backend has exited', async () => (await bench.server.sql(terminate, [pid])).length === 0)
    },
    hasNote: has,
    driver,
    raisesTokenOutsideTransaction: true,
    waitForLockWaits: (count) =>
      waitUntil(
        'lock waits',
        async () => (await bench.server.sql('select from pg_locks where not granted')).length >= count,
      ),
    async legacyAdmit(tx, grant) {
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

  const close = defineEntryPointTests(engine, {
    'fence.transaction on pg': () => onPool(createPgPool(bench.server.url)),
    'fence.transaction on postgres.js 3': () => onPool(postgres(bench.server.url)),
    'fence.transaction on postgres.js 4': () => onPool(postgres4(bench.server.url)),
    pg: driver,
    'postgres.js 3': () => onPostgresJs(postgres(bench.server.url)),
    'postgres.js 4': () => onPostgresJs(postgres4(bench.server.url) as never),
    ...Object.fromEntries(
      ([...ORMS, ...LATEST_ORMS, 'Drizzle on postgres.js', 'Drizzle on postgres.js 4'] as const).map((name) => [
        name,
        async () => (await (await loadOrms())[name](place())) as unknown as Client,
      ]),
    ),
  })
  afterAll(close)
})
