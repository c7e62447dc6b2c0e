// An HTTP API is enabled after the tables were created. A restart hides them, or warns about those that stay exposed.
import type pg from 'pg'
import postgres from 'postgres'
import { afterAll, beforeAll, describe, expect, it, onTestFinished, vi } from 'vitest'
import { createCache } from '../../../../src/cache/index.js'
import type { JournalBackend } from '../../../../src/cache/write/journal.js'
import { type Clock, systemClock } from '../../../../src/core/clock.js'
import { once } from '../../../../src/idempotency/index.js'
import { createClientExecutor } from '../../../../src/stores/postgres/driver/application-transaction.js'
import { MIGRATION_CALL } from '../../../../src/stores/postgres/driver/catalog.js'
import { PostgresDriver } from '../../../../src/stores/postgres/driver/driver.js'
import { buildNames } from '../../../../src/stores/postgres/driver/names.js'
import { isQueued } from '../../../../src/stores/postgres/driver/postgres-js.js'
import {
  type PostgresClient,
  postgresChanges,
  postgresJournal,
  postgresRecords,
} from '../../../../src/stores/postgres/index.js'
import { leaseTableNames } from '../../../../src/stores/postgres/leases/schema.js'
import { captureWarnings } from '../../../core/capture-warnings.js'
import { PgBouncer } from '../../../servers/postgres.js'
import { waitUntil } from '../../../servers/waiting.js'
import { createLenientClock } from '../../shared/sql/timing.js'
import { beginTransaction } from '../blocking.js'
import { createPgPool, getClientKind } from '../clients.js'
import { acquireOrThrow, PostgresFixture, uniqueName } from '../harness.js'

const bench = PostgresFixture.forSuite()
let admin: pg.Pool
let bouncer: PgBouncer

beforeAll(async () => {
  admin = bench.createPool()
  await admin.query(`create role anon; create role app;
    create table policy_log (xid bigint, policy text);
    create function log_policy() returns event_trigger language plpgsql security definer as
      'begin insert into policy_log select txid_current(), object_identity from pg_event_trigger_ddl_commands(); end';
    create event trigger log_policy on ddl_command_end when tag in ('CREATE POLICY') execute function log_policy()`)
  bouncer = await PgBouncer.start(bench.server)
})
afterAll(() => bouncer?.stop())

// The journal accepts no lenient clock, and a timeout on a busy machine would add a second attempt.
beforeAll(() => {
  const timeout = vi.spyOn(MIGRATION_CALL, 'timeoutMs', 'get').mockReturnValue(30_000)
  return () => timeout.mockRestore()
})

type Start = (client: PostgresClient, schema: string) => Promise<unknown>

const leases: Start = (client, schema) =>
  acquireOrThrow(bench.createStore({ schema, listen: false, clock: createLenientClock() }, client), uniqueName(), 'a')
const records: Start = (client, schema) =>
  once(
    postgresRecords(client, { schema, clock: createLenientClock() }),
    { key: uniqueName(), fingerprint: 'a' },
    () => 1,
  )
const journal: Start = (client, schema) =>
  (postgresJournal(client, { schema, save: async () => {} }) as JournalBackend<string, string>).append(
    { namespace: 'n', prefix: '', meets: [] },
    [{ name: 'k', text: '["k","v"]', needs: [] }],
  )
const changes: Start = async (client, schema) => {
  const [cache, table] = [createCache(), `followed_${schema}`]
  await admin.query(`create table if not exists ${table} (id int primary key)`)
  await cache.follow(postgresChanges(client, { schema }), { [table]: () => {} })
  await cache.close()
}
const install: Start = (client, schema) => bench.createStore({ schema, clock: createLenientClock() }, client).install()

/** With one connection, a feature's own statements cannot lock a table while it is being hidden. */
function poolAs(role = 'postgres'): pg.Pool {
  const pool = createPgPool(bench.server.url, { max: 1, options: `-c role=${role}` })
  onTestFinished(() => (pool.ending ? undefined : pool.end()))
  return pool
}

/** Runs `start`, waits for the migration that it leaves in the background, and returns the number of its requests. */
async function restart(start: Start, client: PostgresClient, schema: string): Promise<number> {
  const spies = [vi.spyOn(PostgresDriver.prototype, 'run'), vi.spyOn(PostgresDriver.prototype, 'script')]
  onTestFinished(() => spies.forEach((spy) => void spy.mockRestore()))
  for (const spy of spies) spy.mockClear()
  await start(client, schema)
  await waitUntil('the end of the background work', async () => {
    await new Promise(setImmediate)
    return spies.every(({ mock }) => mock.settledResults.every(({ type }) => type !== 'incomplete'))
  })
  const labels = spies.flatMap(({ mock }) => mock.calls.map(([, call]) => call.label))
  return labels.filter((label) => label.includes('migration')).length
}

/** Returns a new schema with the feature's tables, which were created before the API's role existed. */
async function exposedSchema(start: Start): Promise<string> {
  const schema = uniqueName('api')
  await admin.query('alter role anon rename to not_yet')
  await restart(start, poolAs(), schema)
  await admin.query(`alter role not_yet rename to anon;
    grant all on schema ${schema} to anon, app; grant all on all tables in schema ${schema} to anon, app`)
  return schema
}

async function openIn(schema: string): Promise<string[]> {
  const { rows } = await admin.query('select tablename from pg_tables where schemaname = $1 and not rowsecurity', [
    schema,
  ])
  return rows.map(({ tablename }) => `${schema}.${tablename}`).sort()
}

const leaseTables = (schema: string) =>
  leaseTableNames(buildNames({ schema })).map((table) => table.replaceAll('"', ''))
const lockLikeBackup = (tables: readonly string[]) =>
  beginTransaction(bench, `lock ${tables.join()} in access share mode`)
const lockInstallation = (schema: string) =>
  beginTransaction(bench, 'select pg_advisory_xact_lock(hashtextextended($1, 0))', [buildNames({ schema }).channel])

/** Returns a function that lists the tables in the warnings about `schema`. */
function watchWarnings(schema: string): () => string[] {
  const printed = captureWarnings()
  return () =>
    printed
      .filter((line) => line.includes('HOLDFAST_SCHEMA_OUTDATED'))
      .flatMap((line) => line.match(new RegExp(`${schema}\\.\\w+`, 'g')) ?? [])
      .sort()
}

describe.each(['pg', 'postgres.js'] as const)('%s', (kind) => {
  describe.each(['directly', 'through PgBouncer'])('connected %s', (route) => {
    function connect(): PostgresClient {
      const { client, close } = getClientKind(kind).open(route === 'directly' ? bench.server.url : bouncer.url, 1)
      onTestFinished(async () => void (await close()))
      return client
    }

    it.each(Object.entries({ leases, records, journal, changes }))(
      'a start of the %s hides the tables in one request',
      async (_, start) => {
        const schema = await exposedSchema(start)
        expect(await restart(start, connect(), schema)).toBe(1)
        expect(await openIn(schema)).toEqual([])
        expect(await restart(start, connect(), schema)).toBe(1)
      },
    )

    it.each(Object.entries({ leases, install }))(
      '%s: each table is hidden in its own transaction',
      async (_, start) => {
        const schema = await exposedSchema(start)
        await restart(start, connect(), schema)
        const transactions = 'select distinct xid from policy_log where policy like $1'
        expect((await admin.query(transactions, [`% ${schema}.%`])).rowCount).toBe(5)
      },
    )

    it.each(Object.entries({ leases, install }))(
      '%s: hiding stops at a locked table, with a warning',
      async (_, start) => {
        const schema = await exposedSchema(start)
        const [warned, remaining] = [watchWarnings(schema), leaseTables(schema).slice(2)]
        await lockLikeBackup(remaining.slice(0, 1))
        await restart(start, connect(), schema)
        expect(await openIn(schema)).toEqual(remaining.sort())
        expect(warned()).toEqual(remaining)
      },
    )

    it.each([
      { role: 'postgres', open: 0 },
      { role: 'app', open: 5 },
    ])("a start as $role inside the application's transaction keeps its writes", async ({ role, open }) => {
      const [schema, client, orders] = [await exposedSchema(leases), connect(), uniqueName('orders')]
      const application = createClientExecutor(client)
      await admin.query(`create table ${orders} (id int)`)
      await application.query('begin')
      await application.query(`insert into ${orders} values (1)`)
      await application.query(`set local role ${role}`)
      await restart(leases, client, schema)
      await application.query('commit')
      expect((await admin.query(`select id from ${orders}`)).rows).toEqual([{ id: 1 }])
      expect(await openIn(schema)).toHaveLength(open)
    })

    it("a start stops waiting for the installation's lock, warns, and frees its connection", async () => {
      const schema = await exposedSchema(leases)
      const [warned, client] = [watchWarnings(schema), connect()]
      await lockInstallation(schema)
      await restart(leases, client, schema)
      expect(warned()).toEqual(leaseTables(schema).sort())
      expect((await createClientExecutor(client).query('show lock_timeout')).rows).toEqual([['0']])
    })
  })
})

describe.each(Object.entries({ leases, records, journal, changes }))('a start of the %s', (_, start) => {
  it('warns about tables of another role', async () => {
    const schema = await exposedSchema(start)
    const [warned, tables] = [watchWarnings(schema), await openIn(schema)]
    await restart(start, poolAs('app'), schema)
    expect(warned()).toEqual(tables)
  })

  it('neither retries nor warns if the API has no privilege on the tables of another role', async () => {
    const schema = await exposedSchema(start)
    const warned = watchWarnings(schema)
    await admin.query(`revoke all on all tables in schema ${schema} from anon`)
    expect(await restart(start, poolAs('app'), schema)).toBe(1)
    expect(warned()).toEqual([])
  })
})

it.each(Object.entries({ records, journal }))(
  'a start of the %s adds the marker of a table that it cannot hide',
  async (_, start) => {
    const schema = await exposedSchema(start)
    const [warned, tables] = [watchWarnings(schema), await openIn(schema)]
    const markers = `select oid::regproc::text as name from pg_proc where pronamespace = '${schema}'::regnamespace`
    const { rows } = await admin.query(markers)
    await admin.query(`drop function ${rows[0].name}`)
    await lockLikeBackup(tables)
    await restart(start, poolAs(), schema)
    expect((await admin.query(markers)).rows).toEqual(rows)
    expect(warned()).toEqual(tables)
  },
)

it.each(Object.entries({ leases, install }))(
  "%s: another role's table does not keep the later ones exposed",
  async (_, start) => {
    const schema = await exposedSchema(start)
    const [warned, [first, ...others]] = [watchWarnings(schema), leaseTables(schema)]
    for (const table of others) await admin.query(`alter table ${table} owner to app`)
    await restart(start, poolAs('app'), schema)
    expect([await openIn(schema), warned()]).toEqual([[first], [first]])
  },
)

it('the warning of a start leaves out a table on which the API has no privilege', async () => {
  const schema = await exposedSchema(leases)
  const [warned, [first, ...others]] = [watchWarnings(schema), leaseTables(schema)]
  await admin.query(`revoke all on ${first} from anon`)
  await restart(leases, poolAs('app'), schema)
  expect(warned()).toEqual(others.sort())
})

it("a second attempt that times out inside the application's transaction leaves it usable", async () => {
  const schema = await exposedSchema(leases)
  const [warned, pool] = [watchWarnings(schema), poolAs()]
  await lockInstallation(schema)
  // The BEGIN queues behind the first attempt.
  await restart(() => leases(pool, schema).then(() => pool.query('begin')), pool, schema)
  expect((await pool.query('commit')).command).toBe('COMMIT')
  expect(warned()).toEqual(leaseTables(schema).sort())
})

// postgres.js pipelines concurrent statements, and PgBouncer 1.18 can then drop a response.
it('a start of the changes sends no statement while it hides its tables', async () => {
  const { run } = PostgresDriver.prototype
  const schema = await exposedSchema(changes)
  const { mock: scripts } = vi.spyOn(PostgresDriver.prototype, 'script')
  const overlapping: string[] = []
  vi.spyOn(PostgresDriver.prototype, 'run').mockImplementation(function (this: PostgresDriver, statement, call) {
    if (scripts.settledResults.some(({ type }) => type === 'incomplete')) overlapping.push(call.label)
    return run.call(this, statement, call)
  })
  expect(await restart(changes, poolAs(), schema)).toBe(1)
  expect(overlapping).toEqual([])
})

it.each(Object.entries({ leases, records, journal }))(
  'postgres.js 3 through PgBouncer: no query is pipelined while a start of the %s waits for a locked table',
  async (_, start) => {
    const schema = await exposedSchema(start)
    const [warned, tables] = [watchWarnings(schema), await openIn(schema)]
    const sql = postgres(bouncer.url, { max: 1, prepare: false, onnotice: () => {} })
    onTestFinished(() => sql.end({ timeout: 0 }))
    await lockLikeBackup(tables)
    const spies = [vi.spyOn(PostgresDriver.prototype, 'run'), vi.spyOn(PostgresDriver.prototype, 'script')]
    const isMigrating = () =>
      spies.some(({ mock }) =>
        mock.calls.some(
          ([, { label }], i) => label.includes('migration') && mock.settledResults[i]?.type === 'incomplete',
        ),
      )

    await start(sql, schema)
    // The warning follows the last request of the second attempt.
    while (warned().length === 0) {
      await new Promise(setImmediate)
      const query = sql`select ${1}::int as one`.execute()
      await Promise.resolve() // lets the driver send or queue the query
      if (isMigrating()) expect(isQueued(query as object)).toBe(true)
      expect(await query).toEqual([{ one: 1 }])
    }
    expect(warned()).toEqual(tables)
  },
)

type Use = (client: PostgresClient, schema: string, clock: Clock) => Promise<{ close(): Promise<void> }>

const usedStore: Use = async (client, schema, clock) => {
  const store = bench.createStore({ schema, listen: false, clock }, client)
  await acquireOrThrow(store, uniqueName(), 'a')
  return store
}
const usedRecords: Use = async (client, schema, clock) => {
  const store = postgresRecords(client, { schema, clock })
  await once(store, { key: uniqueName(), fingerprint: 'a' }, () => 1)
  return store
}

// postgres.js 3 queues queries behind the hiding, and `sql.end()` would not wait for them.
describe.each([
  { name: 'leases', start: leases, use: usedStore },
  { name: 'records', start: records, use: usedRecords },
])('closing the $name', ({ start, use }) => {
  it('waits for the last attempt to hide the tables', async () => {
    const schema = await exposedSchema(start)
    const [warned, tables] = [watchWarnings(schema), await openIn(schema)]
    await lockLikeBackup(tables)
    await (await use(poolAs(), schema, createLenientClock())).close()
    await new Promise(setImmediate)
    expect(warned()).toEqual(tables)
  })

  it('stops waiting for a request that never ends', async () => {
    const schema = await exposedSchema(start)
    const script = vi.spyOn(PostgresDriver.prototype, 'script').mockClear()
    onTestFinished(() => script.mockRestore())
    script.mockReturnValueOnce(new Promise(() => {}))
    await (await use(poolAs(), schema, systemClock)).close()
    expect(script.mock.settledResults).toMatchObject([{ type: 'incomplete' }])
  })
})
