// Gives the errors of Redis the advice that fits a cache.
import { StoreFullError } from '../../../cache/backend/contract.js'
import { messageOf } from '../../../core/causes.js'
import { type HoldfastError, StoreError } from '../../../core/errors.js'
import { codeOf, failure, serverErrorOf } from '../driver/failure.js'
import type { ReconnectAdvice } from '../driver/reconnect-advice.js'

export const WHAT = 'a command of the cache'

const RIGHTS =
  '+evalsha +eval +mget +get +set +del +incr +persist +pttl +pexpireat +expire +hget +hmget +hgetall +hset +hdel +time ' +
  '+info +publish +subscribe +cluster|info +cluster|slots'

export function cacheFailure(error: unknown, reconnect: ReconnectAdvice): HoldfastError {
  const cause = serverErrorOf(error)
  const code = codeOf(cause)
  const refused = (advice: string) => `Redis rejected ${WHAT}: ${advice} (${messageOf(cause)})`
  if (code === 'OOM')
    return new StoreFullError(refused('the server has reached maxmemory: raise it, or free memory'), {
      outcome: 'none',
      cause,
    })
  if (code !== 'NOPERM') return failure(error, WHAT, false, reconnect)
  const advice = `the user is missing privileges: the ACL needs ${RIGHTS}, and ~prefix* &prefix*`
  return new StoreError(refused(advice), { outcome: 'none', permanent: true, cause })
}
