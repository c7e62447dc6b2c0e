// Fences and records in the transactions of ORMs and of mysql2 on MySQL and MariaDB.
import type { Pool, PoolConnection, RowDataPacket } from 'mysql2/promise'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { InvalidArgumentError } from '../../../../src/core/errors.js'
import { memoize } from '../../../../src/core/maps.js'
import type { Grant } from '../../../../src/protocol/contract.js'
import { createOrmConnection } from '../../../../src/stores/mysql/driver/orm.js'
import { mysqlFence, mysqlRecords, mysqlStore } from '../../../../src/stores/mysql/index.js'
import { detectOrm } from '../../../../src/stores/shared/sql/orms.js'
import { type Client, defineEntryPointTests, type Engine } from '../../../fence/entry-point-cases.js'
import { waitUntil } from '../../../servers/waiting.js'
import { loadOrms, ORMS, type OrmOptions } from '../../shared/sql/opened-orm.js'
import { defineOrmTests } from '../../shared/sql/orm-cases.js'
import { MysqlFixture, makeGrant } from '../harness.js'

const bench = MysqlFixture.forSuite({ args: ['--max-connections=400', '--innodb-lock-wait-timeout=300'] })
beforeAll(() => bench.sharedPool.query('CREATE TABLE notes (id VARCHAR(64) PRIMARY KEY)'))

const place = (): OrmOptions => ({ engine: 'mysql', url: `mysql://root@127.0.0.1:${bench.server.port}/test` })
const has = async (id: string) =>
  (await bench.sharedPool.query<RowDataPacket[]>('SELECT 1 FROM notes WHERE id = ?', [id]))[0].length > 0

const NAMES = [...ORMS, 'Drizzle 1'] as const

defineOrmTests(NAMES, {
  ormOptions: place,
  createFence: (table) => mysqlFence({ table }),
  createRecords: (table) => mysqlRecords(bench.createPool(), { table }),
  createStore: mysqlStore,
  leases: () => bench.createStore(),
  hasNote: has,
})

async function openKnex() {
  const orm = await (await loadOrms()).Knex(place())
  onTestFinished(async () => void (await orm.close()))
  return orm
}

it.each(NAMES)('fence.install through %s adds the marker to the table of a migration', async (name) => {
  const orm = await (await loadOrms())[name](place())
  onTestFinished(async () => void (await orm.close()))
  const fence = mysqlFence({ table: 'migrated' })
  await bench.sharedPool.query(fence.schema)
  await fence.install(orm.db)
  await expect(bench.sharedPool.query('DROP PROCEDURE migrated_installed')).resolves.toBeDefined()
})

it('fence.install refuses the transaction of an ORM, which MySQL would commit', async () => {
  const installing = (await openKnex()).transaction(async (tx, write) => {
    await write('before the table')
    await mysqlFence().install(tx)
  })
  await expect(installing).rejects.toThrow('must be Knex itself, not its transaction')
  expect(await has('before the table')).toBe(false)
})

it('admit refuses the transaction of an ORM after DDL has committed it', async () => {
  const orm = await openKnex()
  const fence = mysqlFence()
  await fence.install(orm.db)
  const admitting = orm.transaction(async (tx) => {
    await (tx as unknown as { raw(sql: string): Promise<unknown> }).raw('CREATE TABLE other (id INT)')
    await fence.admit(tx, makeGrant('prices', 'first'))
  })
  await expect(admitting).rejects.toBeInstanceOf(InvalidArgumentError)
})

it('a Prisma extension that opens a transaction for each statement is rejected, with what to pass', async () => {
  const orm = (await loadOrms()).prismaWithTenant(place())
  onTestFinished(async () => void (await orm.close()))
  const fence = mysqlFence()
  await fence.install(bench.sharedPool)
  for (const call of [fence.admit, fence.whileHeld]) {
    const calling = orm.transaction((tx) => call(tx, makeGrant('tenant', 'a')))
    await expect(calling).rejects.toThrow('pass a tx of the unwrapped client')
  }
})

describe('every entrance', () => {
  // The bench closes its own pools after each test, while the long waits go on.
  let admin: Pool
  const rowsOf = async (sql: string) => (await admin.query<RowDataPacket[]>(sql))[0]

  async function ask(tx: unknown, sql: string): Promise<string | undefined> {
    const orm = detectOrm(tx)
    const [rows] = await (orm ? createOrmConnection(orm, tx).query(sql) : (tx as PoolConnection).query(sql))
    return Array.isArray(rows) && rows.length > 0 ? String(Object.values(rows[0])[0]) : undefined
  }

  function driver({ user = 'root', max = 10 } = {}): Client {
    const pool = bench.server.pool({ user, connectionLimit: max })
    return {
      async transaction(work) {
        const tx = await pool.getConnection()
        try {
          await tx.beginTransaction()
          const result = await work(tx as never, (id) => tx.query('INSERT INTO notes VALUES (?)', [id]))
          await tx.commit()
          return result
        } finally {
          await tx.rollback().then(
            () => tx.release(),
            () => tx.destroy(),
          )
        }
      },
      close: () => pool.end(),
    }
  }

  // At the boundary of two pages, a mark can lock a gap that keeps another resource's transaction from being marked.
  // These cases run side by side and depend on their marks, so each has a table of one page.
  const SCENES = 80
  const tableOf = (grant: Grant | readonly Grant[]) => `scene_${/\d+/.exec([grant].flat()[0]?.key ?? '')}`

  const engine: Engine = {
    createFence(options) {
      const fenceIn = memoize((table: string) => mysqlFence({ ...options, table }))
      return {
        install: fenceIn('holdfast_fence').install,
        admit: (tx, grant) => fenceIn(tableOf(grant)).admit(tx, grant),
        transaction: (pool, grant, work) => fenceIn(tableOf(grant)).transaction(pool, grant, work as never),
      }
    },
    async install(fence) {
      admin = bench.server.pool()
      await fence.install(admin as never)
      for (let n = 1; n <= SCENES; n++) await admin.query(`CREATE TABLE scene_${n} LIKE holdfast_fence`)
      await admin.query('CREATE USER first, second')
      await admin.query('GRANT SELECT, INSERT, UPDATE, DELETE ON test.* TO first, second')
    },
    queryValue: ask,
    connectionIdSql: 'SELECT CAST(CONNECTION_ID() AS CHAR) AS id',
    async killConnection(id) {
      await admin.query(`KILL ${id}`)
      const thread = `SELECT 1 FROM information_schema.PROCESSLIST WHERE ID = ${id}`
      await waitUntil('the thread has exited', async () => (await rowsOf(thread)).length === 0)
    },
    hasNote: async (id) => (await rowsOf(`SELECT 1 FROM notes WHERE id = '${id}'`)).length > 0,
    driver,
    async legacyAdmit(tx: PoolConnection, grant) {
      const fence = mysqlFence({ table: tableOf(grant) })
      const { raise, read } = fence.statements(grant)
      await tx.query(raise.sql, [...raise.params])
      fence.verify((await tx.query<RowDataPacket[]>(read.sql, [...read.params]))[0])
    },
    lockTimeoutStatements: [['SET innodb_lock_wait_timeout = 3', /Lock wait timeout exceeded/]],
    lockTimeoutSql: 'SELECT @@innodb_lock_wait_timeout',
    idleLimitSql: (ms) => `SET SESSION wait_timeout = ${ms / 1000}`,
  }

  const close = defineEntryPointTests(engine, {
    'fence.transaction on mysql2'() {
      const pool = bench.server.pool()
      return { pool, transaction: Promise.reject, close: () => pool.end() }
    },
    mysql2: driver,
    ...Object.fromEntries(
      NAMES.map((name) => [name, async () => (await (await loadOrms())[name](place())) as unknown as Client]),
    ),
  })
  afterAll(() => Promise.all([close(), admin.end()]))

  it('a user without the DELETE privilege is admitted, and the marks of other users leave no rows', async () => {
    await admin.query('CREATE USER third')
    await admin.query('GRANT SELECT, INSERT, UPDATE ON test.holdfast_fence TO third')
    await admin.query('GRANT SELECT ON test.notes TO third')
    const client = driver({ user: 'third' })
    onTestFinished(async () => void (await client.close()))
    await client.transaction((tx) => mysqlFence().admit(tx, makeGrant('no delete', 'a')))
    const marks = Array.from({ length: SCENES }, (_, n) => `SELECT 1 FROM scene_${n + 1} WHERE token = 0`)
    expect(await rowsOf(marks.join(' UNION ALL '))).toEqual([])
  })
})
