// Once the work has started, a failure never frees its key, unless the application says so.
import { expect, it, vi } from 'vitest'
import { LeaseHeldError, StoreError } from '../../src/index.js'
import { createOnceFixture, createPendingWork, trackPromise } from './fixture.js'

const errorWith = (fields: object): Error => Object.assign(new Error('failed'), fields)

// Each of these errors says that its own step had no effect, and nothing about the steps before it.
it.each([
  ['a plain error', new Error('invalid')],
  ['a refused connection', errorWith({ code: 'ECONNREFUSED', syscall: 'connect' })],
  ['a 429', errorWith({ status: 429 })],
  ['a unique violation', errorWith({ code: '23505' })],
  ['a busy lock', new LeaseHeldError('wallet', { holder: 'web-2', remainingMs: 1 }, 0)],
  ['a request that a store rejected', new StoreError('refused', { outcome: 'none' })],
  ['a thrown string', 'no'],
  ['a rejection without a reason', undefined],
])('after %s, the caller gets that error, and a repeat does not run the work', async (_, error) => {
  const { run } = createOnceFixture()
  const work = vi.fn(() => Promise.reject(error))

  await expect(run(work)).rejects.toBe(error)
  await expect(run(work)).rejects.toMatchObject({ code: 'UNKNOWN_OUTCOME' })

  expect(work).toHaveBeenCalledOnce()
})

it('a call that waits for a run does not run the work when that run fails', async () => {
  const { run, clock } = createOnceFixture()
  const { work, fail, runs } = createPendingWork()
  trackPromise(run(work))
  await clock.settle()
  const waiter = trackPromise(run(work))
  await clock.settle()

  fail(new Error('no'))
  await clock.settle()

  expect(waiter.error).toMatchObject({ code: 'UNKNOWN_OUTCOME' })
  expect(runs).toHaveLength(1)
})
