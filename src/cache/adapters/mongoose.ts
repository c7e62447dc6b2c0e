// Tells the cache when a Mongoose transaction ends, so that it can defer invalidations until then.
import { checkMethods } from '../../core/checks.js'
import { InvalidArgumentError } from '../../core/errors.js'
import type { AmbientTransactions } from '../types.js'

interface Mongoose {
  createConnection(...args: never[]): unknown
}

interface Session {
  inTransaction(): boolean
  commitTransaction(options?: unknown): Promise<unknown>
  once(event: 'ended', listener: () => unknown): unknown
}

interface MongooseInternals {
  /** After `import * as mongoose`, the instance is the default export. */
  readonly default?: MongooseInternals
  readonly transactionAsyncLocalStorage?: { getStore(): { readonly session?: Session } | undefined }
}

/**
 * The option `ambientTransactions` for Mongoose with `transactionAsyncLocalStorage`.
 *
 * @throws `InvalidArgumentError` if `mongoose` is not Mongoose itself. While `transactionAsyncLocalStorage` is off, the
 * cache's operations throw that error.
 * @example
 * ```ts
 * import { createCache, mongooseTransactions } from 'holdfast/cache'
 * import mongoose from 'mongoose'
 * mongoose.set('transactionAsyncLocalStorage', true)
 * const cache = createCache({ ambientTransactions: mongooseTransactions(mongoose) })
 * ```
 */
export function mongooseTransactions(mongoose: Mongoose): AmbientTransactions {
  const expected = "must be Mongoose itself, from import mongoose from 'mongoose', not a connection or a model"
  checkMethods('mongoose', mongoose, ['createConnection'], expected)
  const instance = (mongoose as MongooseInternals).default ?? (mongoose as MongooseInternals)

  return {
    current() {
      // Private API of mongoose: mongoose.transactionAsyncLocalStorage, the only way to the caller's session.
      const storage = instance.transactionAsyncLocalStorage
      if (storage === undefined) {
        const advice = "must track its transactions: call mongoose.set('transactionAsyncLocalStorage', true)"
        throw new InvalidArgumentError('mongoose', mongoose, advice)
      }

      const session = storage.getStore()?.session
      return session?.inTransaction() ? session : undefined
    },

    onEnd(session: Session, end) {
      const { commitTransaction } = session
      // Private API of mongodb: session.commitTransaction (written), so that the caller waits for the invalidations.
      session.commitTransaction = async (options) => {
        const result = await commitTransaction.call(session, options)
        await end(true)
        return result
      }

      // After a rollback or a failed commit, the driver may try again. The session ends when it has stopped trying.
      session.once('ended', () => end(false))
    },
  }
}
