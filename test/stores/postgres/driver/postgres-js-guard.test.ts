// An ordinary transaction of postgres.js 3 loses its connection, and goes on while a guarded one has the replacement.
import { EventEmitter, once } from 'node:events'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { drizzle } from 'drizzle-orm/postgres-js'
import postgres from 'postgres'
import postgres4 from 'postgres4'
import { beforeAll, describe, expect, it, onTestFinished, vi } from 'vitest'
import { createCache } from '../../../../src/cache/index.js'
import { deferred } from '../../../../src/core/deferred.js'
import { onceInTransaction } from '../../../../src/idempotency/index.js'
import { runInTransaction } from '../../../../src/stores/postgres/driver/transaction.js'
import { postgresFence, postgresJournal, postgresRecords } from '../../../../src/stores/postgres/index.js'
import { waitUntil } from '../../../servers/waiting.js'
import { requireOldClient } from '../../older-clients.js'
import { captureError, makeGrant, PostgresFixture, uniqueName } from '../harness.js'
import { startPacedProxy } from './paced-proxy.js'

type Tx = postgres.TransactionSql
type Work = (tx: Tx) => Promise<unknown>

const bench = PostgresFixture.forSuite()
const fence = postgresFence()
let folder: string

beforeAll(async () => {
  await bench.server.sql('create table register (name text, xid bigint default txid_current())')
  await fence.install(bench.createPool())
  folder = mkdtempSync(join(tmpdir(), 'holdfast-guard-'))
  writeFileSync(join(folder, 'insert.sql'), 'insert into register values ($1)')
  return () => rmSync(folder, { recursive: true })
})

const OPEN_TRANSACTIONS = "select from pg_stat_activity where state = 'idle in transaction'"
const insert = (tx: Tx, name: string) => tx`insert into register values (${name})`
const stored = async (name: string) => {
  const counts = 'count(*)::int as rows, count(distinct xid)::int as transactions'
  return (await bench.server.sql(`select ${counts} from register where name = $1`, [name]))[0]
}
const admitted = (work: Work) => (tx: Tx) => fence.admit(tx, makeGrant(uniqueName(), 'a')).then(() => work(tx))

/** Each way runs `work` in a guarded transaction, and resolves after the commit. */
const WAYS = {
  'fence.transaction': (sql, work) => fence.transaction(sql, makeGrant(uniqueName(), 'a'), work),
  admit: (sql, work) => sql.begin(admitted(work)),
  Drizzle: (sql, work) =>
    drizzle(sql).transaction(async (tx) => {
      await fence.admit(tx, makeGrant(uniqueName(), 'a'))
      await work(Reflect.get(tx, 'session').client)
    }),
  async onceInTransaction(sql, work) {
    const records = bench.closeAfterSuite(postgresRecords(bench.createPool()))
    const options = { key: uniqueName(), fingerprint: 'f' }
    await sql.begin((tx) => onceInTransaction(tx, records, options, async () => void (await work(tx))))
  },
  async 'the journal'(sql, work) {
    const [cache, saved] = [createCache(), deferred<unknown>()]
    const writeBehind = postgresJournal(sql, { everyMs: 10, save: (tx) => captureError(work(tx)).then(saved.resolve) })
    await cache.namespace(uniqueName(), { writeBehind }).set('a', 1)
    expect(await saved.promise.finally(() => cache.close())).toBeUndefined()
  },
} satisfies Record<string, (sql: postgres.Sql, work: Work) => Promise<unknown>>

/** A transaction that loses its connection during `pause`. */
type Neighbour = (tx: Tx, pause: () => Promise<void>, name: string) => Promise<unknown>
const giveUp = () => Promise.reject(new Error('the neighbour gives up'))
const NEIGHBOURS = {
  commit: (_, pause) => pause(),
  rollback: (_, pause) => pause().then(giveUp),
  write: (tx, pause, name) => pause().then(() => insert(tx, name)),
  'failing statement': (tx, pause) => pause().then(() => tx`select 1 / 0`),
  'rollback to a savepoint': (tx, pause) => tx.savepoint(() => pause().then(giveUp)),
  'new savepoint': (tx, pause, name) => pause().then(() => tx.savepoint((inner) => insert(inner, name))),
  admit: (tx, pause, name) => pause().then(() => admitted(() => insert(tx, name))(tx)),
  'savepoint after admit': (tx, pause) => admitted(pause)(tx).then(() => tx.savepoint(giveUp)),
} satisfies Record<string, Neighbour>

describe.each([
  { version: '3.4', connect: () => postgres, ways: Object.entries(WAYS) },
  {
    version: '3.0',
    connect: () => requireOldClient<typeof postgres>('postgres'),
    ways: Object.entries(WAYS).slice(0, 2),
  },
])('postgres.js $version', ({ connect, ways }) => {
  /** A pool of one connection, which emits `close`, and each statement as `sent`. */
  function open(options: postgres.Options<never> = {}, url = bench.server.url) {
    const events = new EventEmitter()
    const sql: postgres.Sql = connect()(url, {
      ...(options as object),
      max: 1,
      onnotice() {},
      onclose: () => events.emit('close'),
      debug: (_, text) => events.emit('sent', text),
    })
    onTestFinished(() => sql.end({ timeout: 1 }))
    return { sql, events }
  }

  /** Closes the connection of `neighbour`. `resume` lets it send its remaining statements. */
  async function openBeside(neighbour: Neighbour, name: string, { url = bench.server.url, reconnects = true } = {}) {
    const [{ sql, events }, paused, resumed] = [open({}, url), deferred(), deferred()]
    const [{ pid }] = await sql<[{ pid: number }]>`select pg_backend_pid() as pid`
    let working: Promise<unknown> = Promise.resolve()
    const pause = () => {
      paused.resolve()
      return resumed.promise
    }
    void captureError(
      sql.begin((tx) => {
        working = neighbour(tx, pause, name)
        return working
      }),
    )
    await paused.promise
    await Promise.all([once(events, 'close'), bench.server.sql('select pg_terminate_backend($1)', [pid])])
    if (reconnects) await sql`select 1`
    async function resume() {
      resumed.resolve()
      await captureError(working)
      await new Promise(setImmediate) // postgres.js sends the commit or rollback
    }
    return { sql, events, resume }
  }

  describe.each(ways)('%s', (_, guardedly) => {
    it.each(Object.entries(NEIGHBOURS))("keeps out another transaction's %s, and commits", async (_, neighbour) => {
      const [name, foreign] = [uniqueName(), [] as string[]]
      const { sql, events, resume } = await openBeside(neighbour, name)
      await guardedly(sql, async (tx) => {
        await insert(tx, name)
        events.on('sent', (text) => foreign.push(text))
        await resume()
        events.removeAllListeners('sent')
        await insert(tx, name)
      })
      expect(await stored(name)).toEqual({ rows: 2, transactions: 1 })
      expect(foreign).toEqual([])
    })

    it.each<[string, (tx: Tx, name: string) => Promise<unknown>]>([
      ['a file', (tx, name) => tx.file(join(folder, 'insert.sql'), [name])],
      ['a file in a savepoint', (tx, name) => tx.savepoint((inner) => inner.file(join(folder, 'insert.sql'), [name]))],
      [
        'a nested rollback',
        (tx, name) =>
          tx.savepoint('named', (a) => a.savepoint((b) => insert(b, name).then(giveUp)).catch(() => insert(a, name))),
      ],
      ['admit in a savepoint', (tx, name) => tx.savepoint(admitted((inner) => insert(inner, name)))],
      ['admit through a Proxy', (tx, name) => admitted((proxy) => insert(proxy, name))(new Proxy(tx, {}))],
    ])('commits its own statements with %s, and leaves the connection to the next transaction', async (_, work) => {
      const [name, { sql }] = [uniqueName(), open()]
      await guardedly(sql, (tx) => work(tx, name))
      await sql.begin((tx) => tx.savepoint((inner) => insert(inner, name)))
      expect(await stored(name)).toEqual({ rows: 2, transactions: 2 })
    })
  })

  describe.each(['begin', 'lock table'])('a foreign commit directly after "%s"', (start) => {
    it.each<[string, (sql: postgres.Sql, work: Work) => Promise<unknown>]>([
      ...ways.slice(0, 2),
      ["the journal's transaction", (sql, work) => runInTransaction(sql, {}, work as never)],
    ])('lets %s store all or nothing', async (_, guardedly) => {
      const name = uniqueName()
      const { sql, events, resume } = await openBeside(NEIGHBOURS.commit, name)
      events.on('sent', (text) => text.startsWith(start) && resume())
      const error = await captureError(guardedly(sql, (tx) => insert(tx, name).then(() => insert(tx, name))))
      expect(await stored(name)).toEqual(error ? { rows: 0, transactions: 0 } : { rows: 2, transactions: 1 })
    })
  })

  it.each<[string, Work]>([
    ['admit', admitted(async () => {})],
    [
      'onceInTransaction',
      (tx) =>
        onceInTransaction(
          tx,
          bench.closeAfterSuite(postgresRecords(bench.createPool())),
          { key: uniqueName(), fingerprint: 'f' },
          () => 1,
        ),
    ],
  ])(
    '%s rejects after a lost connection, and leaves the ordinary transaction on its replacement whole',
    async (_, enter) => {
      const name = uniqueName()
      let entered: Promise<unknown> = Promise.resolve()
      const { sql, resume } = await openBeside((tx, pause) => {
        entered = pause().then(() => enter(tx))
        return entered
      }, name)
      await sql.begin(async (tx) => {
        await insert(tx, name)
        await resume()
        await insert(tx, name)
      })
      expect(await stored(name)).toEqual({ rows: 2, transactions: 1 })
      await expect(entered).rejects.toThrow('retry the whole transaction')
    },
  )

  it.each(ways.slice(0, 2))(
    '%s rejects and rolls back if a foreign commit during the login leaves its connection in the pool',
    async (_, guardedly) => {
      const network = await startPacedProxy(bench.server.port)
      const { sql, resume } = await openBeside(NEIGHBOURS.commit, uniqueName(), {
        url: bench.urlThrough(network),
        reconnects: false,
      })
      network.duringNextLogin(resume)
      const work = vi.fn()
      await expect(guardedly(sql, work)).rejects.toThrow('retry the whole transaction')
      expect(work).not.toHaveBeenCalled()
      await waitUntil('the rollback', async () => (await bench.server.sql(OPEN_TRANSACTIONS)).length === 0)
    },
  )

  it.each([0, 1, 2])('admit commits at index %i of an array of pipelined statements', async (index) => {
    const [name, { sql, events }, sent] = [uniqueName(), open(), [] as string[]]
    events.on('sent', (text) => sent.push(text))
    await sql.begin((tx) =>
      [0, 1, 2].map((i) => (i === index ? fence.admit(tx, makeGrant(name, 'a')) : insert(tx, name))),
    )
    expect(await stored(name)).toEqual({ rows: 2, transactions: 1 })
    expect(sent.filter((text) => text.includes('pg_am'))).toHaveLength(1)
  })

  it('admit commits in an array with a file, which is read after the check', async () => {
    const [name, { sql }] = [uniqueName(), open()]
    await sql.begin((tx) => {
      const admitting = fence.admit(tx, makeGrant(name, 'a'))
      const file = tx.file(join(folder, 'insert.sql'), [name])
      return [admitting, admitting.then(() => file)]
    })
    expect(await stored(name)).toEqual({ rows: 1, transactions: 1 })
  })

  it('admit commits behind a pipeline that is too long for the guard to see the connection', async () => {
    const [name, { sql }] = [uniqueName(), open({ max_pipeline: 1 } as never)]
    await sql.begin((tx) => [tx.unsafe('select 1').execute(), admitted(() => insert(tx, name))(tx)])
    expect(await stored(name)).toEqual({ rows: 1, transactions: 1 })
  })

  it('a savepoint of fence.transaction works if the client rewrites identifiers', async () => {
    const [name, { sql }] = [uniqueName(), open({ transform: { column: { to: postgres.toCamel } } })]
    await WAYS['fence.transaction'](sql, (tx) => tx.savepoint((inner) => insert(inner, name)))
    expect(await stored(name)).toEqual({ rows: 1, transactions: 1 })
  })

  it('a savepoint function that was taken from tx before admit rejects with that cause', async () => {
    const copying = open().sql.begin((tx) => {
      const { savepoint } = tx
      return admitted(() => savepoint(async () => {}))(tx)
    })
    await expect(copying).rejects.toThrow('was taken from tx before')
  })
})

it('postgres.js 4 sends no statement for the guard, and keeps the names of its savepoints', async () => {
  const sent: string[] = []
  const sql = (postgres4 as unknown as typeof postgres)(bench.server.url, { debug: (_, text) => sent.push(text) })
  onTestFinished(() => sql.end({ timeout: 1 }))
  for (const guardedly of [WAYS['fence.transaction'], WAYS.admit]) {
    await guardedly(sql, (tx) => tx.savepoint((inner) => insert(inner, uniqueName())))
  }
  expect(sent.filter((text) => text.startsWith('savepoint'))).toHaveLength(2)
  expect(sent.filter((text) => /pg_am|^savepoint.*holdfast/.test(text))).toEqual([])
})
