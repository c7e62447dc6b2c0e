// On SQLite, TypeORM uses one query runner for all transactions. The driver comes from test/clients/node_modules.
import { expect, it, onTestFinished } from 'vitest'
import { typeormTransactions } from '../../../src/cache/index.js'
import { ORMS_FOLDER } from '../../stores/shared/sql/opened-orm.js'
import { openCache } from '../helpers.js'
import { recordTransactionEnds } from './transaction-ends.js'

it('each transaction on SQLite ends once, at its own release, and the shared query runner is patched once', async () => {
  const db = await (await import(new URL('typeorm-sqlite.ts', ORMS_FOLDER).href)).openSqlite()
  onTestFinished(() => db.destroy())
  // This manager has the runner even outside a transaction, as code does that outlives one.
  const runner = db.createQueryRunner()
  const { ambientTransactions, ends } = recordTransactionEnds(typeormTransactions(() => runner.manager))
  const rows = openCache({ ambientTransactions }).namespace('rows', { load: () => 1 })
  const inTransactionAfterCommit: boolean[] = []
  db.subscribers.push({
    afterTransactionCommit: () => void inTransactionAfterCommit.push(ambientTransactions.current() === runner),
  })

  await db.transaction(() => rows.invalidate(1))
  const { release, rollbackTransaction } = runner
  // db.query releases the runner too.
  await expect(db.transaction(() => rows.invalidate(1).then(() => db.query('nonsense')))).rejects.toThrow('syntax')
  await db.transaction(() => rows.invalidate(1))

  expect(ends).toEqual([true, false, true])
  expect(inTransactionAfterCommit).toEqual([true, true])
  expect(ambientTransactions.current()).toBeUndefined()
  expect([runner.release, runner.rollbackTransaction]).toEqual([release, rollbackTransaction])
})
