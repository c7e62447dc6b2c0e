// @module-tag unit
// The statements of bun:sqlite have a `raw` method with another meaning than in better-sqlite3. This test imitates
// that shape. test/clients/runtimes/bun-sqlite.mjs runs the real driver.
import { expect, it, vi } from 'vitest'
import { prepareReader } from '../../../../src/stores/sqlite/driver/client.js'

it('bun:sqlite: a query is prepared without calling raw, which would run it', () => {
  const row = { key: 'report', token: 7 }
  const statement = { run: () => ({ changes: 0 }), get: () => row, all: () => [row], values: vi.fn(), raw: vi.fn() }

  const reader = prepareReader({ prepare: () => statement }, 'SELECT key, token FROM holdfast_lease WHERE key = ?')

  expect(statement.raw).not.toHaveBeenCalled()
  expect(reader.all('report')).toEqual([['report', 7]])
})
