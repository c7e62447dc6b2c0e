// Fences and records in the transactions of ORMs on MySQL and MariaDB.
import type { RowDataPacket } from 'mysql2/promise'
import { beforeAll, expect, it, onTestFinished } from 'vitest'
import { InvalidArgumentError } from '../../../../src/core/errors.js'
import { mysqlFence, mysqlRecords, mysqlStore } from '../../../../src/stores/mysql/index.js'
import { loadOrms, ORMS, type Place } from '../../shared/sql/opened-orm.js'
import { ormCases } from '../../shared/sql/orm-cases.js'
import { Bench, grantOf } from '../harness.js'

const bench = Bench.here()
beforeAll(() => bench.shared.query('CREATE TABLE notes (id VARCHAR(64) PRIMARY KEY)'))

const place = (): Place => ({ engine: 'mysql', url: `mysql://root@127.0.0.1:${bench.server.port}/test` })
const has = async (id: string) =>
  (await bench.shared.query<RowDataPacket[]>('SELECT 1 FROM notes WHERE id = ?', [id]))[0].length > 0

ormCases(ORMS, {
  place,
  fence: (table) => mysqlFence({ table }),
  records: (table) => mysqlRecords(bench.pool(), { table }),
  store: mysqlStore,
  leases: () => bench.store(),
  has,
})

async function openKnex() {
  const orm = await (await loadOrms()).Knex(place())
  onTestFinished(async () => void (await orm.close()))
  return orm
}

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
    await fence.admit(tx, grantOf('prices', 'first'))
  })
  await expect(admitting).rejects.toBeInstanceOf(InvalidArgumentError)
})
