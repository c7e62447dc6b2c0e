// The advice in driver/failure.ts is written for leases. This file replaces it where the cache differs.
import { StoreFullError, StrongWriteRefusedError } from '../../../cache/backend/contract.js'
import { messageOf } from '../../../core/causes.js'
import { type HoldfastError, StoreError } from '../../../core/errors.js'
import type { EvictionError } from '../driver/eviction.js'
import { errorCodeOf, toStoreError, unwrapStoreError } from '../driver/failure.js'
import type { ReconnectAdvice } from '../driver/reconnect-advice.js'

export const LABEL = 'a command of the cache'

const REQUIRED_PRIVILEGES =
  '+evalsha +eval +mget +get +set +del +incr +persist +pttl +pexpireat +expire +hget +hmget +hgetall +hset +hdel +time ' +
  '+info +publish +subscribe +cluster|info +cluster|slots'

export function toCacheStoreError(error: unknown, reconnectAdvice: ReconnectAdvice): HoldfastError {
  const cause = unwrapStoreError(error)
  const code = errorCodeOf(cause)
  const rejectionMessage = (advice: string) => `Redis rejected ${LABEL}: ${advice} (${messageOf(cause)})`

  if (code === 'OOM')
    return new StoreFullError(rejectionMessage('the server has reached maxmemory: raise it, or free memory'), {
      outcome: 'none',
      cause,
    })
  if (code !== 'NOPERM') return toStoreError(error, LABEL, false, reconnectAdvice)

  const advice = `the user is missing privileges: the ACL needs ${REQUIRED_PRIVILEGES}, and ~prefix* &prefix*`
  return new StoreError(rejectionMessage(advice), { outcome: 'none', permanent: true, cause })
}

export const evictionError: EvictionError = (_label, policy, outcome) =>
  new StrongWriteRefusedError(
    `the 'strong' write was refused, because this Redis can evict its lock (${policy}), which allows stale reads and concurrent writes: set maxmemory-policy to noeviction, or accept that risk by passing allowEviction: true to redisCache or redisCacheStore`,
    { outcome, permanent: true },
  )
