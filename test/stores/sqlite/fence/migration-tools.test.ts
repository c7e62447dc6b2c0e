// The migration tools of ORMs, with the settings that the guides give for the tables in a SQLite database.
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from '@photostructure/sqlite'
import { expect, it, onTestFinished } from 'vitest'
import { sqliteFence, sqliteTransactionRecords } from '../../../../src/stores/sqlite/index.js'
import { IGNORE_HOLDFAST_TABLES, type MigrationTool, runMigrationTool } from '../../shared/sql/migration-tools.js'

// `prisma migrate dev` fails on SQLite with the WebAssembly engine.
const EXTERNAL = { EXTERNAL_TABLES: 'holdfast_fence,holdfast_record' }

it.runIf(process.env.HOLDFAST_SOAK).each<[MigrationTool, object, boolean]>([
  ['drizzle-kit push', IGNORE_HOLDFAST_TABLES, true],
  ['prisma db push', EXTERNAL, true],
  ['prisma db push', {}, false],
  ['synchronize of TypeORM', {}, true],
  ['dropSchema of TypeORM', {}, false],
])('on SQLite, %s with the settings %j leaves the tables alone: %s', async (tool, settings, survives) => {
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-shop-'))
  const path = join(folder, 'shop.db')
  const db = new DatabaseSync(path)
  onTestFinished(() => {
    db.close()
    rmSync(folder, { recursive: true })
  })
  sqliteFence().transaction(db, { key: 'report', claim: 'first', token: 1, holder: 'a' })
  db.exec(sqliteTransactionRecords().schema)
  const tables = (pattern: string) =>
    db.prepare("SELECT name FROM sqlite_schema WHERE type = 'table' AND name LIKE ?").all(pattern).length
  const output = await runMigrationTool(tool, `file:${path}`, settings)
  expect(tables('notes'), output).toBe(1)
  expect(tables('holdfast%')).toBe(survives ? 2 : 0)
})
