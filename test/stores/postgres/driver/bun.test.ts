// The shapes in which Bun's SQL differs from postgres.js. test/clients/runtimes/bun.mjs runs the real client.
import { expect, it } from 'vitest'
import { classifyError, errorCodeOf } from '../../../../src/stores/postgres/driver/failure.js'
import { runReturnedStatements } from '../../../../src/stores/postgres/driver/transaction.js'

it("the SQLSTATE of Bun's SQL is read from errno, but only in an error of the server", () => {
  expect(classifyError({ code: 'ERR_POSTGRES_SERVER_ERROR', errno: '42P01' })).toBe('missing')
  expect(errorCodeOf({ code: 'ERR_POSTGRES_CONNECTION_CLOSED', errno: '42P01' })).toBeUndefined()
})

it("a statement of Bun's SQL in a returned array is awaited", async () => {
  const statement = Object.assign(Promise.reject(new Error('its failure')), { execute() {} })
  await expect(runReturnedStatements([statement])).rejects.toThrow('its failure')
})
