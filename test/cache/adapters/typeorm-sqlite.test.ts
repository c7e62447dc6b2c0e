// @module-tag servers
// On SQLite, TypeORM uses one query runner for all transactions, and the adapter must still tell them apart. The driver
// comes from test/clients/node_modules.
import { expect, it, onTestFinished } from 'vitest'
import { typeormTransactions } from '../../../src/cache/index.js'
import { ORMS_FOLDER } from '../../stores/shared/sql/opened-orm.js'
import { openCache } from '../helpers.js'
import { recordTransactionEnds } from './transaction-ends.js'

it('on SQLite, each transaction reports its outcome once, and the shared query runner is patched once', async () => {
  const db = await (await import(new URL('typeorm-sqlite.ts', ORMS_FOLDER).href)).openSqlite()
  onTestFinished(() => db.destroy())

  // This manager has the runner even outside a transaction, like the manager of code that outlives its transaction.
  const runner = db.createQueryRunner()
  const { ambientTransactions, ends } = recordTransactionEnds(typeormTransactions(() => runner.manager))
  const rows = openCache({ ambientTransactions }).namespace('rows', { load: () => 1 })

  // Reads must bypass the cache between the commit and the release, which sends the invalidations.
  const inTransactionAfterCommit: boolean[] = []
  db.subscribers.push({
    afterTransactionCommit: () => void inTransactionAfterCommit.push(ambientTransactions.current() === runner),
  })

  await db.transaction(() => rows.invalidate(1))
  const { release: patchedRelease, rollbackTransaction: patchedRollback } = runner
  // `db.query` releases the runner too, which must not count as the end of the transaction.
  await expect(db.transaction(() => rows.invalidate(1).then(() => db.query('nonsense')))).rejects.toThrow('syntax')
  await db.transaction(() => rows.invalidate(1))

  expect(ends).toEqual([true, false, true]) // commit, rollback, commit
  expect(inTransactionAfterCommit).toEqual([true, true])
  expect(ambientTransactions.current()).toBeUndefined()
  expect(runner.release).toBe(patchedRelease)
  expect(runner.rollbackTransaction).toBe(patchedRollback)
})
