// The adapters that applications have copied from the guides of Holdfast 1.1. They must keep working, so only their
// types differ from those pages.
// biome-ignore-all lint/suspicious/noExplicitAny: the ORMs' types are not installed at the root
import type { AmbientTransactions } from '../../../src/cache/index.js'

export const typeormTransactions = (manager: () => any): AmbientTransactions => ({
  current: () => (manager().queryRunner?.isReleased ? undefined : manager().queryRunner),
  // TypeORM releases the runner after every transaction, even if the commit or rollback has failed.
  onEnd(runner, end) {
    const { rollbackTransaction, release } = runner
    let isCommitted = true
    runner.rollbackTransaction = () => {
      isCommitted = false
      return rollbackTransaction.call(runner)
    }
    runner.release = () => release.call(runner).finally(() => end(isCommitted))
  },
})

export const sequelizeTransactions = (namespace: { get(name: string): any }): AmbientTransactions => ({
  current() {
    let tx = namespace.get('transaction')
    while (tx?.parent) tx = tx.parent // a savepoint
    return tx?.finished ? undefined : tx
  },
  onEnd(tx, end) {
    const { forceCleanup, rollback } = tx
    let isCommitted = true
    tx.forceCleanup = () => {
      isCommitted = false
      return forceCleanup.call(tx)
    }
    tx._afterCommitHooks.unshift(() => end(isCommitted)) // runs before your hooks, even if the commit fails
    tx.rollback = () => rollback.call(tx).finally(() => end(false))
  },
})

export function mikroOrmTransactions(em: any): AmbientTransactions {
  const outermost = new WeakMap() // for each transaction, savepoint and entity manager
  const ends = new WeakMap()
  em.getEventManager().registerSubscriber({
    beforeTransactionStart: ({ em, transaction }: any) =>
      void outermost.set(em, transaction && outermost.get(transaction)),
    afterTransactionStart: ({ em, transaction }: any) =>
      void outermost.set(transaction, outermost.get(em) ?? transaction),
    afterTransactionCommit: ({ transaction }: any) => ends.get(transaction)?.(true),
    afterTransactionRollback: ({ transaction }: any) => ends.get(transaction)?.(false),
  })
  return {
    current() {
      const tx = outermost.get(em.getTransactionContext())
      return tx?.isCommitted || tx?.isRolledBack ? undefined : tx
    },
    onEnd: (tx, end) => ends.set(tx, end),
  }
}

export const mongooseTransactions = (mongoose: any): AmbientTransactions => ({
  current() {
    const session = mongoose.transactionAsyncLocalStorage?.getStore()?.session
    return session?.inTransaction() ? session : undefined
  },
  onEnd(session, end) {
    const { commitTransaction } = session
    session.commitTransaction = (options: unknown) => commitTransaction.call(session, options).then(() => end(true))
    session.once('ended', () => end(false)) // after a rollback, once Mongoose has stopped retrying
  },
})
