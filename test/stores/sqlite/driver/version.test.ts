// The warning about SQLite versions that can lose committed writes.
import { spawnSync } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { sqliteCanLoseWrites } from '../../../../src/stores/sqlite/index.js'

it('a version can lose writes unless it is 3.51.3 or newer, or of a branch that got the fix', () => {
  const versions = ['3.8.11.1', '3.44.5', '3.44.6', '3.45.1', '3.50.6', '3.50.7', '3.51.2', '3.51.3', '3.53.0', '4.0.0']
  expect(versions.filter(sqliteCanLoseWrites)).toEqual(['3.8.11.1', '3.44.5', '3.45.1', '3.50.6', '3.51.2'])
})

describe('the warning', () => {
  let folder: string
  beforeAll(() => {
    folder = mkdtempSync(join(tmpdir(), 'holdfast-version-'))
  })
  afterAll(() => rmSync(folder, { recursive: true, force: true }))

  const start = `
    import Libsql from 'libsql'
    import { DatabaseSync } from '@photostructure/sqlite'
    import { sqliteFence, sqliteRecords, sqliteStore, sqliteTransactionRecords } from 'holdfast/sqlite'
    import { fingerprintOf, onceInTransaction } from 'holdfast/idempotency'
    const grant = { key: 'k', token: 1, claim: 'c', holder: 'h' }
    function inTransaction(db, work) { db.exec('BEGIN IMMEDIATE'); work(); db.exec('COMMIT') }
  `
  const admit = 'inTransaction(db, () => sqliteFence().admit(db, grant));'
  /** Runs a program in a temporary folder and returns its stderr. */
  function stderrOf(program: string, ...flags: string[]): string {
    const here = fileURLToPath(new URL('.', import.meta.url))
    const text = `${start}\nprocess.chdir(${JSON.stringify(mkdtempSync(join(folder, 'run-')))})\n${program}`
    const { stderr, status } = spawnSync(process.execPath, [...flags, '--input-type=module', '-e', text], {
      cwd: here,
      encoding: 'utf8',
    })
    expect({ stderr, status }).toMatchObject({ status: 0 })
    return stderr
  }
  const ONCE =
    /^\(node:\d+\) \[HOLDFAST_SQLITE_VERSION\] HoldfastWarning: SQLite 3\.45\.1 .*3\.51\.3 or newer.*\n.*--trace-warnings.*\n$/

  it('an old SQLite causes one warning, for a fence or records in the database of the application', () => {
    const store = "sqliteStore({ path: 'a.db', Database: Libsql });"
    const records = "sqliteRecords({ path: 'b.db', Database: Libsql });"
    const own = "const db = new Libsql('c.db'); db.exec('PRAGMA journal_mode = WAL');"
    const fence = `${own} ${admit}`
    const effect = `${own} const options = { key: 'k', fingerprint: fingerprintOf(1) };
      inTransaction(db, () => onceInTransaction(db, sqliteTransactionRecords(), options, () => 1));`
    for (const program of [fence, effect, `${store} { ${fence} } ${records} { ${effect} }`]) {
      expect(stderrOf(program)).toMatch(ONCE)
    }
    expect(stderrOf(`${store} ${records}`)).toBe('') // Holdfast keeps its own files safe
  })

  it('there is no warning for a newer SQLite, or for a database without a write-ahead log', () => {
    expect(stderrOf(`const db = new DatabaseSync('a.db'); db.exec('PRAGMA journal_mode = WAL'); ${admit}`)).toBe('')
    expect(stderrOf(`const db = new Libsql('c.db'); ${admit}`)).toBe('')
  })

  it('--disable-warning silences the warning about an old SQLite', () => {
    const program = `const db = new Libsql('c.db'); db.exec('PRAGMA journal_mode = WAL'); ${admit}`
    expect(stderrOf(program, '--disable-warning=HOLDFAST_SQLITE_VERSION')).toBe('')
  })
})
