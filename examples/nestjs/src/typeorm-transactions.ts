import type { AmbientTransactions } from 'holdfast/cache'
import type { EntityManager, QueryRunner } from 'typeorm'

export const typeormTransactions = (manager: () => EntityManager): AmbientTransactions<QueryRunner> => ({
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
