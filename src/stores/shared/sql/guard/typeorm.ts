// TypeORM refuses statements once it has released its runner, but an async subscriber can delay that release, or delay a
// write until after it. So a write rejects if it overlaps `rollbackTransaction`, unless a subscriber of that call sent it.
import { AsyncLocalStorage } from 'node:async_hooks'
import type { Untyped } from '../orms.js'
import { override } from './override.js'
import { transactionEndedError } from './refusal.js'
import { isWriteStatement } from './statements.js'

const guardedRunners = new WeakSet<object>()
const rollingBackRunner = new AsyncLocalStorage<object>()

export function guardAgainstSubscribers(tx: Untyped): void {
  const runner = tx.queryRunner ?? tx
  if (!(runner.dataSource ?? runner.connection)?.subscribers?.length || guardedRunners.has(runner)) return
  guardedRunners.add(runner)
  let rollbacks = 0
  let isRollingBack = false

  override(runner, 'rollbackTransaction', (rollBack) => {
    // Private API of typeorm: transactionDepth, to leave out the rollback of a savepoint.
    if (runner.transactionDepth > 1) return rollBack()
    rollbacks++
    isRollingBack = true
    return rollingBackRunner.run<Promise<void>, []>(runner, rollBack).finally(() => (isRollingBack = false))
  })
  // Private API of typeorm: broadcaster.broadcast, whose BeforeQuery event is the last step before a statement is sent.
  override(runner.broadcaster, 'broadcast', async (broadcast, args) => {
    const [beganInRollback, rollbacksBefore] = [isRollingBack, rollbacks]
    await broadcast(...args)
    if (args[0] !== 'BeforeQuery' || rollbacks === 0 || rollingBackRunner.getStore() === runner) return
    const isLate = beganInRollback || rollbacks > rollbacksBefore || (tx !== runner && runner.isReleased)
    if (isLate && isWriteStatement(args[1])) throw transactionEndedError()
  })
}
