// postgres.js 3 goes on using a transaction after its connection has closed, and sends the remaining statements on the
// replacement connection. Holdfast's guard must keep such an orphaned transaction out of a guarded one.
//
// Most tests use a pool of one connection, and force this order of events:
// 1. A transaction pauses, and the server terminates its connection. The transaction is now orphaned.
// 2. Another transaction begins on the replacement connection.
// 3. The test resumes the orphan, which tries to send its remaining statements.
import { EventEmitter, once } from 'node:events'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { drizzle } from 'drizzle-orm/postgres-js'
import postgres from 'postgres'
import postgres4 from 'postgres4'
import { beforeAll, describe, expect, it, onTestFinished, vi } from 'vitest'
import { deferred } from '../../../../src/core/deferred.js'
import { onceInTransaction } from '../../../../src/idempotency/index.js'
import { runInTransaction } from '../../../../src/stores/postgres/driver/transaction.js'
import { postgresFence, postgresRecords } from '../../../../src/stores/postgres/index.js'
import { waitUntil } from '../../../servers/waiting.js'
import { requireOldClient } from '../../older-clients.js'
import { captureError, makeGrant, PostgresFixture, uniqueName } from '../harness.js'
import { startPacedProxy } from './paced-proxy.js'

type Tx = postgres.TransactionSql
type Work = (tx: Tx) => Promise<unknown>

const fixture = PostgresFixture.forSuite()
const fence = postgresFence()
let folder: string

beforeAll(async () => {
  await fixture.server.sql('create table register (name text, xid bigint default txid_current())')
  await fence.install(fixture.createPool())
  folder = mkdtempSync(join(tmpdir(), 'holdfast-guard-'))
  writeFileSync(join(folder, 'insert.sql'), 'insert into register values ($1)')
  return () => rmSync(folder, { recursive: true })
})

const OPEN_TRANSACTIONS_SQL = "select from pg_stat_activity where state = 'idle in transaction'"
/** The guard finds its connection with a probe statement, which locks this catalog table. */
const PROBE_TABLE = 'pg_am'

const insert = (tx: Tx, name: string) => tx`insert into register values (${name})`
const admitThen = (work: Work) => (tx: Tx) => fence.admit(tx, makeGrant(uniqueName(), 'a')).then(() => work(tx))

/** Counts the committed rows with this name, and the transactions that wrote them. */
const countWrites = async (name: string) => {
  const counts = 'count(*)::int as rows, count(distinct xid)::int as transactions'
  return (await fixture.server.sql(`select ${counts} from register where name = $1`, [name]))[0]
}

/** Each entry point runs `work` in a guarded transaction, and resolves after the commit. */
const ENTRY_POINTS = {
  'fence.transaction': (sql, work) => fence.transaction(sql, makeGrant(uniqueName(), 'a'), work),
  admit: (sql, work) => sql.begin(admitThen(work)),
  Drizzle: (sql, work) =>
    drizzle(sql).transaction(async (tx) => {
      await fence.admit(tx, makeGrant(uniqueName(), 'a'))
      await work(Reflect.get(tx, 'session').client)
    }),
  async onceInTransaction(sql, work) {
    const records = fixture.closeAfterSuite(postgresRecords(fixture.createPool()))
    const options = { key: uniqueName(), fingerprint: 'f' }
    await sql.begin((tx) => onceInTransaction(tx, records, options, async () => void (await work(tx))))
  },
} satisfies Record<string, (sql: postgres.Sql, work: Work) => Promise<unknown>>

/** Only `fence.transaction` and `admit`. */
const FENCE_ENTRY_POINTS = Object.entries(ENTRY_POINTS).slice(0, 2)

/** The body of a transaction that loses its connection during `pause`. */
type OrphanWork = (tx: Tx, pause: () => Promise<void>, name: string) => Promise<unknown>
const fail = () => Promise.reject(new Error('the work failed'))

/** Each is named after what the orphan tries to send once it resumes. */
const ORPHANS = {
  commit: (_, pause) => pause(),
  rollback: (_, pause) => pause().then(fail),
  write: (tx, pause, name) => pause().then(() => insert(tx, name)),
  'failing statement': (tx, pause) => pause().then(() => tx`select 1 / 0`),
  'rollback to a savepoint': (tx, pause) => tx.savepoint(() => pause().then(fail)),
  'new savepoint': (tx, pause, name) => pause().then(() => tx.savepoint((inner) => insert(inner, name))),
  admit: (tx, pause, name) => pause().then(() => admitThen(() => insert(tx, name))(tx)),
  'savepoint after admit': (tx, pause) => admitThen(pause)(tx).then(() => tx.savepoint(fail)),
} satisfies Record<string, OrphanWork>

describe.each([
  { version: '3.4', loadDriver: () => postgres, entryPoints: Object.entries(ENTRY_POINTS) },
  { version: '3.0', loadDriver: () => requireOldClient<typeof postgres>('postgres'), entryPoints: FENCE_ENTRY_POINTS },
])('postgres.js $version', ({ loadDriver, entryPoints }) => {
  /** Opens a pool of one connection. `events` emits `close` when it closes, and `sent` for each statement. */
  function openPool(options: postgres.Options<never> = {}, url = fixture.server.url) {
    const events = new EventEmitter()
    const sql: postgres.Sql = loadDriver()(url, {
      ...(options as object),
      max: 1,
      onnotice() {},
      onclose: () => events.emit('close'),
      debug: (_, text) => events.emit('sent', text),
    })
    onTestFinished(() => sql.end({ timeout: 1 }))
    return { sql, events }
  }

  /** Runs `orphanWork` up to its pause, and terminates its connection. `resumeOrphan` lets it run to its end. */
  async function openPoolWithOrphan(
    orphanWork: OrphanWork,
    name: string,
    { url = fixture.server.url, reconnects = true } = {},
  ) {
    const { sql, events } = openPool({}, url)
    const paused = deferred()
    const resumed = deferred()
    const [{ pid }] = await sql<[{ pid: number }]>`select pg_backend_pid() as pid`

    let orphanResult: Promise<unknown> = Promise.resolve()
    const pause = () => {
      paused.resolve()
      return resumed.promise
    }
    void captureError(
      sql.begin((tx) => {
        orphanResult = orphanWork(tx, pause, name)
        return orphanResult
      }),
    )
    await paused.promise

    await Promise.all([once(events, 'close'), fixture.server.sql('select pg_terminate_backend($1)', [pid])])
    if (reconnects) await sql`select 1`

    async function resumeOrphan() {
      resumed.resolve()
      await captureError(orphanResult)
      await new Promise(setImmediate) // postgres.js sends the commit or rollback
    }
    return { sql, events, resumeOrphan }
  }

  describe.each(entryPoints)('%s', (_, runGuarded) => {
    it.each(Object.entries(ORPHANS))(
      "a guarded transaction keeps out an orphaned transaction's %s, and commits",
      async (_, orphanWork) => {
        const name = uniqueName()
        const sentByOrphan: string[] = []
        const { sql, events, resumeOrphan } = await openPoolWithOrphan(orphanWork, name)

        await runGuarded(sql, async (tx) => {
          await insert(tx, name)
          events.on('sent', (text) => sentByOrphan.push(text))
          await resumeOrphan()
          events.removeAllListeners('sent')
          await insert(tx, name)
        })

        expect(await countWrites(name)).toEqual({ rows: 2, transactions: 1 })
        expect(sentByOrphan).toEqual([])
      },
    )

    it.each<[string, (tx: Tx, name: string) => Promise<unknown>]>([
      ['a file', (tx, name) => tx.file(join(folder, 'insert.sql'), [name])],
      ['a file in a savepoint', (tx, name) => tx.savepoint((inner) => inner.file(join(folder, 'insert.sql'), [name]))],
      [
        'a nested rollback',
        (tx, name) =>
          tx.savepoint('named', (outer) =>
            outer.savepoint((inner) => insert(inner, name).then(fail)).catch(() => insert(outer, name)),
          ),
      ],
      ['admit in a savepoint', (tx, name) => tx.savepoint(admitThen((inner) => insert(inner, name)))],
      ['admit through a Proxy', (tx, name) => admitThen((proxy) => insert(proxy, name))(new Proxy(tx, {}))],
    ])('a guarded transaction with %s commits, and leaves the connection to the next transaction', async (_, work) => {
      const name = uniqueName()
      const { sql } = openPool()

      await runGuarded(sql, (tx) => work(tx, name))
      await sql.begin((tx) => tx.savepoint((inner) => insert(inner, name)))

      expect(await countWrites(name)).toEqual({ rows: 2, transactions: 2 })
    })
  })

  // `lock table` is the guard's probe statement, so the orphan resumes while the guard is being installed.
  describe.each(['begin', 'lock table'])('an orphan that resumes directly after "%s"', (statementStart) => {
    it.each<[string, (sql: postgres.Sql, work: Work) => Promise<unknown>]>([
      ...FENCE_ENTRY_POINTS,
      ["the journal's transaction", (sql, work) => runInTransaction(sql, {}, work as never)],
    ])("%s stores either all of its writes or none, despite the orphan's commit", async (_, runGuarded) => {
      const name = uniqueName()
      const { sql, events, resumeOrphan } = await openPoolWithOrphan(ORPHANS.commit, name)
      events.on('sent', (text) => text.startsWith(statementStart) && resumeOrphan())

      const error = await captureError(runGuarded(sql, (tx) => insert(tx, name).then(() => insert(tx, name))))

      expect(await countWrites(name)).toEqual(error ? { rows: 0, transactions: 0 } : { rows: 2, transactions: 1 })
    })
  })

  it.each<[string, Work]>([
    ['admit', admitThen(async () => {})],
    [
      'onceInTransaction',
      (tx) =>
        onceInTransaction(
          tx,
          fixture.closeAfterSuite(postgresRecords(fixture.createPool())),
          { key: uniqueName(), fingerprint: 'f' },
          () => 1,
        ),
    ],
  ])(
    '%s rejects in an orphaned transaction, and an ordinary transaction on the new connection still commits',
    async (_, callHoldfast) => {
      const name = uniqueName()
      let orphanCall: Promise<unknown> = Promise.resolve()
      const { sql, resumeOrphan } = await openPoolWithOrphan((tx, pause) => {
        orphanCall = pause().then(() => callHoldfast(tx))
        return orphanCall
      }, name)

      await sql.begin(async (tx) => {
        await insert(tx, name)
        await resumeOrphan()
        await insert(tx, name)
      })

      expect(await countWrites(name)).toEqual({ rows: 2, transactions: 1 })
      await expect(orphanCall).rejects.toThrow('retry the whole transaction')
    },
  )

  // The orphan commits while the replacement is still connecting. The driver takes the response to that commit for the
  // response to `begin`, and then does not reserve the connection for the new transaction.
  it.each(FENCE_ENTRY_POINTS)(
    "%s rejects and rolls back if an orphan's commit during the reconnect leaves its connection in the pool",
    async (_, runGuarded) => {
      const proxy = await startPacedProxy(fixture.server.port)
      const { sql, resumeOrphan } = await openPoolWithOrphan(ORPHANS.commit, uniqueName(), {
        url: fixture.urlThrough(proxy),
        reconnects: false,
      })
      proxy.duringNextHandshake(resumeOrphan)
      const work = vi.fn()

      await expect(runGuarded(sql, work)).rejects.toThrow('retry the whole transaction')

      expect(work).not.toHaveBeenCalled()
      await waitUntil('the rollback', async () => (await fixture.server.sql(OPEN_TRANSACTIONS_SQL)).length === 0)
    },
  )

  it.each([0, 1, 2])(
    'an array of pipelined statements with admit at index %i commits, and sends the probe once',
    async (admitIndex) => {
      const name = uniqueName()
      const { sql, events } = openPool()
      const sent: string[] = []
      events.on('sent', (text) => sent.push(text))

      await sql.begin((tx) =>
        [0, 1, 2].map((i) => (i === admitIndex ? fence.admit(tx, makeGrant(name, 'a')) : insert(tx, name))),
      )

      expect(await countWrites(name)).toEqual({ rows: 2, transactions: 1 })
      expect(sent.filter((text) => text.includes(PROBE_TABLE))).toHaveLength(1)
    },
  )

  it('an array of admit and a tx.file that is created during the check, but runs after it, commits', async () => {
    const name = uniqueName()
    const { sql } = openPool()

    await sql.begin((tx) => {
      const admitting = fence.admit(tx, makeGrant(name, 'a'))
      const fileStatement = tx.file(join(folder, 'insert.sql'), [name])
      return [admitting, admitting.then(() => fileStatement)]
    })

    expect(await countWrites(name)).toEqual({ rows: 1, transactions: 1 })
  })

  it('admit commits behind a pipeline that is too long for the guard to see the connection', async () => {
    const name = uniqueName()
    // Behind a full pipeline, the driver skips the hook that gives the guard its connection.
    const { sql } = openPool({ max_pipeline: 1 } as never)

    await sql.begin((tx) => [tx.unsafe('select 1').execute(), admitThen(() => insert(tx, name))(tx)])

    expect(await countWrites(name)).toEqual({ rows: 1, transactions: 1 })
  })

  it('a savepoint in fence.transaction commits if the client rewrites identifiers', async () => {
    const name = uniqueName()
    // The guard recognizes its savepoints by their names, which this option changes.
    const { sql } = openPool({ transform: { column: { to: postgres.toCamel } } })

    await ENTRY_POINTS['fence.transaction'](sql, (tx) => tx.savepoint((inner) => insert(inner, name)))

    expect(await countWrites(name)).toEqual({ rows: 1, transactions: 1 })
  })

  it('a savepoint function that was taken from tx before admit rejects with an error that says so', async () => {
    const transaction = openPool().sql.begin((tx) => {
      const { savepoint } = tx
      return admitThen(() => savepoint(async () => {}))(tx)
    })

    await expect(transaction).rejects.toThrow('was taken from tx before')
  })
})

it('with postgres.js 4, the guard sends no probe, and leaves the names of savepoints unchanged', async () => {
  const sent: string[] = []
  const sql = (postgres4 as unknown as typeof postgres)(fixture.server.url, { debug: (_, text) => sent.push(text) })
  onTestFinished(() => sql.end({ timeout: 1 }))

  for (const runGuarded of [ENTRY_POINTS['fence.transaction'], ENTRY_POINTS.admit]) {
    await runGuarded(sql, (tx) => tx.savepoint((inner) => insert(inner, uniqueName())))
  }

  expect(sent.filter((text) => text.startsWith('savepoint'))).toHaveLength(2)
  expect(sent.filter((text) => /pg_am|^savepoint.*holdfast/.test(text))).toEqual([])
})
