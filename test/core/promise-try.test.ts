// `promiseTry` lets a store's methods reject instead of throw, without being async functions.
import { expect, it } from 'vitest'
import { promiseTry } from '../../src/core/promise-try.js'

it('promiseTry turns a synchronous error into a rejection', async () => {
  const error = new Error('the store is closed')

  const result = promiseTry(() => {
    throw error
  })

  await expect(result).rejects.toBe(error)
})

it("promiseTry returns the function's own promise", () => {
  const promise = Promise.resolve(1)

  expect(promiseTry(() => promise)).toBe(promise)
})
