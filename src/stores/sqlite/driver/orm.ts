// Runs statements through an ORM. Most ORMs are asynchronous, so their statements must be awaited. Drizzle on a
// synchronous driver is different: its transaction would end at the first `await`. To serve both kinds with the same
// code, an operation is written as a generator that yields its statements.
import { describeCauses } from '../../../core/causes.js'
import { checkPrismaIsGuarded } from '../../shared/sql/guard/prisma.js'
import { detectTransactionOrm, notInOrmTransactionError } from '../../shared/sql/orm-checks.js'
import { detectOrm, type OrmAdapter } from '../../shared/sql/orms.js'
import type { RowValues, SqliteValue } from './client.js'

/** Drizzle on a synchronous SQLite driver, or its transaction. Lists only enough properties to recognise it. */
export interface SynchronousDrizzle {
  readonly selectDistinct: unknown
  all(query: never): unknown[]
}

/** An operation that yields statements and receives their rows: `const rows = yield ['SELECT … = ?', key]`. */
export type SqlSteps<Result> = Generator<readonly [string, ...SqliteValue[]], Result, readonly RowValues[]>

export const isAsynchronousOrm = (db: unknown): boolean =>
  // Private API of drizzle-orm: resultKind, to recognize a synchronous driver.
  detectOrm(db) !== undefined && (db as { resultKind?: string }).resultKind !== 'sync'

export const isMissingTableInOrm = (error: unknown): boolean => describeCauses(error).includes('no such table')

/** Returns a promise unless the ORM is synchronous. */
export function runThroughOrm<Result>(db: unknown, steps: SqlSteps<Result>): Result | Promise<Result> {
  const orm = detectOrm(db) as OrmAdapter
  const sendStatement = ([text, ...values]: readonly [string, ...SqliteValue[]]) =>
    orm.send(db, { engine: 'sqlite', text, values, returnsRows: /^SELECT|\bRETURNING \w+$/.test(text) })
  const toRows = (reply: unknown): RowValues[] => (Array.isArray(reply) ? reply.map(Object.values) : [])

  async function runAsynchronously(): Promise<Result> {
    let step = steps.next()
    while (!step.done) {
      step = await Promise.resolve(sendStatement(step.value)).then(
        (reply) => steps.next(toRows(reply)),
        (error) => steps.throw(error),
      )
    }
    return step.value
  }
  if (isAsynchronousOrm(db)) return runAsynchronously()

  let step = steps.next()
  while (!step.done) {
    let reply: unknown
    try {
      reply = sendStatement(step.value)
    } catch (error) {
      step = steps.throw(error)
      continue
    }
    step = steps.next(toRows(reply))
  }
  return step.value
}

export function* checkOrmTransaction(tx: unknown): SqlSteps<void> {
  const orm = detectTransactionOrm(tx)
  if (orm?.name === 'Prisma') checkPrismaIsGuarded(tx)
  if (orm?.acceptsStatementsAfterEnd !== true) return

  // This ORM would still run statements on a transaction that has ended, so ask SQLite whether one is open.
  try {
    yield ['BEGIN'] // fails inside a transaction
  } catch {
    return
  }
  yield ['ROLLBACK']
  throw notInOrmTransactionError(orm, tx)
}
