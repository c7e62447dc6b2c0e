// @module-tag unit
// Bun's SQL client is treated as postgres.js, but its errors and statements have a different shape. These tests imitate
// those shapes. test/clients/runtimes/bun.mjs runs the real client.
import { expect, it } from 'vitest'
import { classifyError, errorCodeOf } from '../../../../src/stores/postgres/driver/failure.js'
import { runReturnedStatements } from '../../../../src/stores/postgres/driver/transaction.js'

it("Bun's SQL client: the SQLSTATE is read from errno, but only for a server error", () => {
  // 42P01 is undefined_table.
  expect(classifyError({ code: 'ERR_POSTGRES_SERVER_ERROR', errno: '42P01' })).toBe('missing')
  expect(errorCodeOf({ code: 'ERR_POSTGRES_CONNECTION_CLOSED', errno: '42P01' })).toBeUndefined()
})

it("Bun's SQL client: a statement in an array that a transaction callback returns is awaited", async () => {
  const statement = Object.assign(Promise.reject(new Error('its failure')), { execute() {} })

  await expect(runReturnedStatements([statement])).rejects.toThrow('its failure')
})
