// Runs a function in one transaction, exactly once.
import { messageOf } from '../../../core/causes.js'
import { StoreError } from '../../../core/errors.js'
import { type Connection, type Db, isMongoose, type Session } from '../driver/client.js'
import { MAJORITY } from '../driver/driver.js'
import { failure, hasLabel } from '../driver/failure.js'

const OPTIONS = { ...MAJORITY, readConcern: { level: 'snapshot' }, readPreference: 'primary' }

export const isTransient = (error: unknown): boolean => hasLabel(error, 'TransientTransactionError')

/**
 * `withTransaction` would run the function again after a conflict, and a slow branch of the first run would then join
 * the second. To prevent that, errors are hidden from the driver, and the commit is sent from here.
 *
 * A session without a transaction commits each write by itself. The session therefore ends with its transaction, with
 * no I/O in between, and the driver rejects a late write.
 */
export async function inOneTransaction<T>(source: Db | Connection, run: (session: Session) => Promise<T>): Promise<T> {
  let failed: Error | undefined
  const once = async (session: Session): Promise<T> => {
    try {
      const result = await run(session)
      await commit(session)
      return result
    } catch (cause) {
      failed = new Error('the transaction failed', { cause })
      throw failed
    }
  }
  try {
    // Only Mongoose's own method lets models join through `transactionAsyncLocalStorage`.
    if (isMongoose(source)) return await source.transaction(once, OPTIONS)
    return await source.client.withSession((session) => session.withTransaction(once, OPTIONS))
  } catch (error) {
    // After a failed commit, the driver replaces the error with a complaint that it cannot abort.
    throw failed === undefined ? failure(error, 'the start of a transaction', false) : failed.cause
  }
}

async function commit(session: Session): Promise<void> {
  if (!session.inTransaction()) {
    const message = 'the function ended the fenced transaction itself, so its later writes were not fenced'
    throw new StoreError(`${message}: return to commit, and throw to roll back`, { outcome: 'unknown' })
  }
  await session.commitTransaction().catch((cause: unknown) => {
    if (!isTransient(cause)) throw failure(cause, 'the commit of a fenced transaction', true)
    const why = 'a statement in it failed, it exceeded transactionLifetimeLimitSeconds, or the primary changed'
    throw new StoreError(
      `MongoDB rolled the fenced transaction back, because ${why}: ${messageOf(cause)}. Run the transaction again`,
      {
        outcome: 'none',
        cause,
      },
    )
  })
}
