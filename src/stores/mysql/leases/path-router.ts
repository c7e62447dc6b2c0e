// Chooses between the fast path and the stored procedure, for each acquire and release.
import type { Clock } from '../../../core/clock.js'
import { StoreError } from '../../../core/errors.js'
import type { AcquireRequest, CallOptions, LeaseStore } from '../../../protocol/contract.js'
import type { Pruner } from '../../shared/pruning.js'
import { checkSafeToken, RESULT_CODE, toReleaseOutcome } from '../../shared/result-codes.js'
import type { LeaseBatcher } from '../../shared/sql/batches.js'
import type { PolledWatches } from '../../shared/watches/polled-watches.js'
import type { KeyClaim } from './batches.js'
import type { LeaseDatabase } from './database.js'
import type { FastPath, FastPathResult } from './fast-path.js'
import { ANY_WAITER, type LeaseReply, parseAcquireReply } from './reply.js'

interface StoreParts {
  readonly clock: Clock
  readonly fastPath: FastPath
  readonly procedures: LeaseDatabase
  readonly acquires: LeaseBatcher<AcquireRequest, LeaseReply>
  readonly releases: LeaseBatcher<KeyClaim, LeaseReply>
  readonly watches: PolledWatches
  readonly pruning: Pick<Pruner<unknown>, 'countWrite'>
}

const asItIs = (reply: LeaseReply): LeaseReply => reply

/** The methods are not async functions, to save allocations in each operation. */
export function createPathRouter(parts: StoreParts): Pick<LeaseStore, 'acquire' | 'release'> {
  const { clock, fastPath, procedures, acquires, releases, watches, pruning } = parts

  /**
   * Calls the procedure after the fast path (a plain UPDATE for uncontended keys) has answered `no` or `unknown`. After
   * `unknown`, the UPDATE may already have applied the operation. The procedure then reports success, but does not say
   * which waiter to wake. This function fills that gap in the reply with its `wake` argument.
   */
  async function afterFastPath(
    applied: FastPathResult,
    startMonoMs: number,
    wake: string | undefined,
    callProcedure: (call: CallOptions | undefined) => Promise<LeaseReply>,
    call: CallOptions | undefined,
  ): Promise<LeaseReply> {
    const timeoutMs = call?.timeoutMs === undefined ? undefined : call.timeoutMs - (clock.monoMs() - startMonoMs)
    try {
      const reply = await callProcedure(timeoutMs === undefined ? call : { ...call, timeoutMs })
      return applied === 'unknown' && reply.code === RESULT_CODE.ok ? { ...reply, wake: reply.wake ?? wake } : reply
    } catch (error) {
      if (applied === 'no' || !(error instanceof StoreError) || error.outcome === 'unknown') throw error
      throw new StoreError(`${error.message}; whether it was applied is unknown`, {
        outcome: 'unknown',
        permanent: error.permanent,
        cause: error,
      })
    }
  }

  return {
    acquire(request, call) {
      const { key, ttlMs } = request
      const callProcedure = (own: CallOptions | undefined) => acquires.run(request, own, asItIs)
      const read = (reply: LeaseReply) => {
        if (reply.wake !== undefined) watches.wake(key, reply.wake)
        pruning.countWrite()
        return parseAcquireReply(reply, key, ttlMs)
      }
      if ((request.limit ?? 1) > 1) return procedures.withLimitSupport(call, callProcedure).then(read)
      if (!fastPath.canAcquire(request)) return callProcedure(call).then(read)
      const startMonoMs = clock.monoMs()
      return fastPath.acquire(request, call).then((applied) => {
        if (typeof applied !== 'number') {
          return afterFastPath(applied, startMonoMs, undefined, callProcedure, call).then(read)
        }
        pruning.countWrite()
        return { is: 'granted', token: checkSafeToken(applied, key), ttlMs }
      })
    },

    release({ key, claim, limit = 1 }, call) {
      const claimed = { key, claim }
      const callProcedure = (own: CallOptions | undefined) => releases.run(claimed, own, asItIs)
      const read = (reply: LeaseReply) => {
        if (reply.wake !== undefined) watches.wake(key, reply.wake)
        if (reply.code === RESULT_CODE.ok && reply.wake === ANY_WAITER) fastPath.markUncontended(key)
        return toReleaseOutcome(reply.code)
      }
      if (limit > 1 || !fastPath.canRelease(key))
        return procedures.retryIfUpgraded(call, () => callProcedure(call).then(read))
      const startMonoMs = clock.monoMs()
      return fastPath.release(claimed, call).then((applied) => {
        // The fast path releases only keys without a queue, so no particular waiter is next.
        if (typeof applied !== 'number')
          return afterFastPath(applied, startMonoMs, ANY_WAITER, callProcedure, call).then(read)
        watches.wake(key, ANY_WAITER)
        return { is: 'released' }
      })
    },
  }
}
