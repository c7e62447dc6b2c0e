// When an attempt of `fence.transaction` tests the lock on the fence's table. silence-cases.ts has the real servers.
import { expect, it, vi } from 'vitest'
import { NoResponseError } from '../../src/fence/responses.js'
import { TableLocks } from '../../src/fence/table-locks.js'
import { FenceWaits } from '../../src/fence/waits.js'
import { VirtualClock } from '../../src/testing/clock.js'

it('the lock is tested only after a silence on the same pool, and only until the table is free', async () => {
  const locks = new TableLocks(new VirtualClock(), new FenceWaits())
  const [pool, otherPool, isLocked] = [{}, {}, vi.fn(async () => false)]
  const attempt = (on: object) => locks.outlast(on, [], () => locks.test(on, isLocked))
  const fail = (error: Error) => expect(locks.outlast(pool, [], () => Promise.reject(error))).rejects.toBe(error)

  await fail(new Error('a deadlock'))
  await attempt(pool)
  await fail(new NoResponseError(10_000))
  await attempt(otherPool)
  expect(isLocked).not.toHaveBeenCalled()
  await attempt(pool)
  await attempt(pool)
  expect(isLocked).toHaveBeenCalledOnce()
})
