// Once the work has started, a failure never frees its key, unless the application says so.
import { expect, it, vi } from 'vitest'
import type { UnknownOutcomeError } from '../../src/idempotency/index.js'
import { LeaseHeldError, StoreError } from '../../src/index.js'
import { createOnceFixture, createPendingWork, FINGERPRINT, KEY, trackPromise } from './fixture.js'
import { makeBeginRequest } from './record-cases.js'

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

async function refusalAfter(error: unknown): Promise<UnknownOutcomeError> {
  const { run } = createOnceFixture()
  await run(() => Promise.reject(error)).catch(() => {})
  return await run(() => expect.unreachable()).catch((refusal) => refusal)
}

class CardError extends Error {}

it.each([
  ['Error', new Error('secret')],
  ['CardError', new CardError('secret')],
  ['CardError (code 23505)', Object.assign(new CardError(), { name: 'error', code: '23505' })],
  ['MongoServerError (code 11000)', errorWith({ name: 'MongoServerError', code: 11_000 })],
  ['Error (code rate_limit, statusCode 429)', errorWith({ code: 'rate_limit', statusCode: 429 })],
  ['TypeError (cause.code ECONNRESET)', new TypeError('fetch failed', { cause: errorWith({ code: 'ECONNRESET' }) })],
  ['Error', errorWith({ name: 'a name\nwith a secret', code: 'a code with a secret' })],
  ['Error', Object.defineProperty(new Error(), 'code', { get: () => expect.unreachable() })],
  ['a value that is not an Error', 'secret'],
])('the refusal names the first error as %s', async (errorName, error) => {
  const refusal = await refusalAfter(error)

  expect(refusal.errorName).toBe(errorName)
  expect(refusal.message).toContain(`failed with ${errorName},`)
  expect(refusal.message).not.toContain('secret')
})

it('the refusal after an error names each way out', async () => {
  const { message } = await refusalAfter(new Error('no'))

  expect(message).toMatch(/onUnknown: 'run'.*records\.forget\("tenant-1:pay:1"\).*onUnknown function.*onFailure/)
})

it('the refusal after a crash does not offer onFailure, which a crash never calls', async () => {
  const { run, memory, clock } = createOnceFixture()
  await memory.begin(makeBeginRequest({ key: KEY, fingerprint: FINGERPRINT, ttlMs: 1 }))
  await clock.advance(1)

  const refusal = await run(() => 'ran').catch(String)

  expect(refusal).toMatch(/did not record its outcome.*onUnknown: 'run'/)
  expect(refusal).not.toContain('onFailure')
})

it("the name of the first error outlasts an onUnknown function that returns 'stop' or throws", async () => {
  const { run } = createOnceFixture()
  const work = () => Promise.reject(new CardError())
  await expect(run(work)).rejects.toThrow(CardError)

  await expect(run(work, { onUnknown: () => 'stop' })).rejects.toThrow(/failed with CardError.*returned 'stop'/)
  await expect(run(work, { onUnknown: () => Promise.reject(new RangeError()) })).rejects.toThrow(RangeError)

  await expect(run(work)).rejects.toMatchObject({ errorName: 'CardError' })
})
