// At REPEATABLE READ, a read before `admit` fixes a snapshot that can miss the previous holder's commit. `admit` must
// refuse such a transaction, and no other.
import type { PoolConnection } from 'mysql2/promise'
import { beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { mysqlFence } from '../../../../src/stores/mysql/index.js'
import { makeUniqueGrant, uniqueName } from '../../shared/sql/lock-waits.js'
import { loadOrms, ORMS } from '../../shared/sql/opened-orm.js'
import { MysqlFixture } from '../harness.js'

const fixture = MysqlFixture.forSuite()
const fence = mysqlFence()
const REFUSAL = 'call admit first'

beforeAll(async () => {
  await fixture.sharedPool.query('CREATE TABLE notes (id VARCHAR(64) PRIMARY KEY)')
  await fence.install(fixture.sharedPool)
})

async function runOnConnection(...statements: string[]): Promise<PoolConnection> {
  const tx = await fixture.sharedPool.getConnection()
  for (const sql of statements) await tx.query(sql)
  return tx
}

it('admit rejects a transaction that has read a table, and accepts the next one on its connection', async () => {
  const tx = await runOnConnection('BEGIN', 'SELECT * FROM notes')

  await expect(fence.admit(tx, makeUniqueGrant())).rejects.toThrow(REFUSAL)

  await tx.rollback()
  await tx.beginTransaction()
  await fence.admit(tx, makeUniqueGrant())
})

it("admit says that only the session's isolation level counts, and accepts the transaction once that is set", async () => {
  const statements = ['SET TRANSACTION ISOLATION LEVEL READ COMMITTED', 'BEGIN', 'SELECT * FROM notes']
  const tx = await runOnConnection('SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ', ...statements)

  await expect(fence.admit(tx, makeUniqueGrant())).rejects.toThrow("Only the session's isolation level counts")

  await tx.rollback()
  for (const sql of ['SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED', ...statements]) await tx.query(sql)
  await fence.admit(tx, makeUniqueGrant())
})

it("admit rejects a transaction that has read a table after a reset of its connection's counters", async () => {
  // The first transaction leaves the savepoint counter above the values that it has after the reset.
  const tx = await runOnConnection('BEGIN', 'SELECT * FROM notes', 'SAVEPOINT a', 'SAVEPOINT b', 'COMMIT', 'BEGIN')
  await fence.admit(tx, makeUniqueGrant())
  await tx.changeUser({})

  await tx.beginTransaction()
  await tx.query('SELECT * FROM notes')

  await expect(fence.admit(tx, makeUniqueGrant())).rejects.toThrow(REFUSAL)
})

it.each([
  ['statements without a table', ['BEGIN', 'SET @tenant = 1', 'SELECT NOW()', 'SAVEPOINT own']],
  ['a savepoint in an earlier transaction', ['BEGIN', 'SELECT * FROM notes', 'SAVEPOINT own', 'COMMIT', 'BEGIN']],
  ['a read before the transaction', ['SELECT * FROM notes', 'BEGIN']],
  [
    'a read at READ COMMITTED',
    ['SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED', 'BEGIN', 'SELECT * FROM notes'],
  ],
])('admit accepts a transaction after %s, and creates no snapshot', async (_, statements) => {
  const id = uniqueName()
  const tx = await runOnConnection(...statements)

  await fence.admit(tx, makeUniqueGrant())
  await fixture.sharedPool.query('INSERT INTO notes VALUES (?)', [id])

  expect((await tx.query('SELECT id FROM notes WHERE id = ?', [id]))[0]).toEqual([{ id }])
})

describe.each([...ORMS, 'Prisma 7', 'Drizzle 1'] as const)('%s', (name) => {
  async function openOrm() {
    const url = `mysql://root@127.0.0.1:${fixture.server.port}/test`
    const orm = await (await loadOrms())[name]({ engine: 'mysql', url })
    onTestFinished(async () => void (await orm.close()))
    return orm
  }

  it(`admit rejects a transaction of ${name} that has used a table`, async () => {
    const admitting = (await openOrm()).transaction(async (tx, write) => {
      await write(uniqueName())
      await fence.admit(tx, makeUniqueGrant())
    })

    await expect(admitting).rejects.toThrow(REFUSAL)
  })

  it(`after the first admit, ${name} can write and call admit again, also in a nested transaction`, async () => {
    const { transaction, savepoint } = await openOrm()
    const admit = (tx: Parameters<typeof fence.admit>[0]) => fence.admit(tx, makeUniqueGrant())

    const admitting = transaction(async (tx, write) => {
      await admit(tx)
      await write(uniqueName())
      await admit(tx)
      await (name === 'Prisma 7' ? Object(tx).$transaction(admit) : savepoint?.(tx as never, admit))
    })

    await expect(admitting).resolves.toBeUndefined()
  })
})
