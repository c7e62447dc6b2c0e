// @module-tag unit
// Keeps `rendered/` equal to the SQL that MySQL and MariaDB run, so that every change of that SQL shows in a diff.
// `npx vitest run rendered.test -u` writes the files.
import { createPool } from 'mysql2/promise'
import { expect, it, onTestFinished, vi } from 'vitest'
import { buildTriggers, createChangeTablesSql } from '../../../src/stores/mysql/changes/sql.js'
import type { MysqlResult } from '../../../src/stores/mysql/driver/client.js'
import { MysqlDriver } from '../../../src/stores/mysql/driver/mysql2.js'
import { buildNames } from '../../../src/stores/mysql/driver/names.js'
import { mysqlFence, mysqlRecordsSchema, mysqlSchema, mysqlStore } from '../../../src/stores/mysql/index.js'
import { fastPathSql } from '../../../src/stores/mysql/leases/sql/fast-path.js'
import { joinStatements, renderStatements } from '../shared/sql/rendered.js'

function renderChangeLog(): string {
  const logTables = { name: 'holdfast_changes', inbox: '`holdfast_changes`', log: '`holdfast_changes_log`' }
  const triggers = buildTriggers(logTables, { name: 'users', columns: [['id', 'int', 'int']] }, undefined)
  return `-- Follows a table users with the column id.\n${joinStatements([...createChangeTablesSql(logTables), ...triggers.map(({ sql }) => sql)])}`
}

/** Records the statements of each store operation with a mocked driver, so that no server is needed. */
function renderLeaseStatements(): Promise<string> {
  const statements: string[] = []
  const query = async (text: string): Promise<MysqlResult> => {
    statements.push(text)
    throw new Error('not sent')
  }

  vi.spyOn(MysqlDriver.prototype, 'run').mockImplementation(({ text }) => query(text))
  vi.spyOn(MysqlDriver.prototype, 'withConnection').mockImplementation((_call, use) => use({ query }))
  onTestFinished(() => void vi.restoreAllMocks())

  // The pool never connects.
  return renderStatements(mysqlStore(createPool({})), statements)
}

function renderFastPath(): string {
  const { acquires, releases } = fastPathSql(buildNames().leases)
  return `-- acquire, for each size of a batch\n${joinStatements(acquires)}\n-- release, for each size of a batch\n${joinStatements(releases)}`
}

it.each<[string, () => string | Promise<string>]>([
  ['leases', () => mysqlSchema()],
  ['lease-statements', renderLeaseStatements],
  ['lease-fast-path', renderFastPath],
  ['records', () => mysqlRecordsSchema()],
  ['fence', () => joinStatements([mysqlFence().schema])],
  ['changes', renderChangeLog],
])('rendered/%s.sql is the SQL that MySQL runs', async (name, render) => {
  await expect(`${(await render()).trim()}\n`).toMatchFileSnapshot(`rendered/${name}.sql`)
})
