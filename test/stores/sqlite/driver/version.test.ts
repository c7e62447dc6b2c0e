// Holdfast warns if the application's database uses an SQLite version that can lose committed writes. The warning is
// printed once per process, so each program runs in a child process. libsql has the affected version 3.45.1, and
// @photostructure/sqlite has a fixed one.
import { spawnSync } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { sqliteCanLoseWrites } from '../../../../src/stores/sqlite/index.js'

it('an SQLite version can lose writes unless it is 3.51.3 or newer, or has the backported fix', () => {
  const versions = ['3.8.11.1', '3.44.5', '3.44.6', '3.45.1', '3.50.6', '3.50.7', '3.51.2', '3.51.3', '3.53.0', '4.0.0']

  expect(versions.filter(sqliteCanLoseWrites)).toEqual(['3.8.11.1', '3.44.5', '3.45.1', '3.50.6', '3.51.2'])
})

describe('the HOLDFAST_SQLITE_VERSION warning', () => {
  let folder: string
  beforeAll(() => {
    folder = mkdtempSync(join(tmpdir(), 'holdfast-version-'))
  })
  afterAll(() => rmSync(folder, { recursive: true, force: true }))

  const preamble = `
    import Libsql from 'libsql'
    import { DatabaseSync } from '@photostructure/sqlite'
    import { sqliteFence, sqliteRecords, sqliteStore, sqliteTransactionRecords } from 'holdfast/sqlite'
    import { fingerprintOf, onceInTransaction } from 'holdfast/idempotency'
    const grant = { key: 'k', token: 1, claim: 'c', holder: 'h' }
    function inTransaction(db, work) { db.exec('BEGIN IMMEDIATE'); work(); db.exec('COMMIT') }
  `
  const admitGrant = 'inTransaction(db, () => sqliteFence().admit(db, grant));'

  /** Runs a program in a temporary folder and returns its stderr. */
  function runAndReadStderr(program: string, ...flags: string[]): string {
    const testFolder = fileURLToPath(new URL('.', import.meta.url))
    const source = `${preamble}\nprocess.chdir(${JSON.stringify(mkdtempSync(join(folder, 'run-')))})\n${program}`
    const { stderr, status } = spawnSync(process.execPath, [...flags, '--input-type=module', '-e', source], {
      cwd: testFolder,
      encoding: 'utf8',
    })
    expect({ stderr, status }).toMatchObject({ status: 0 })
    return stderr
  }

  /** Matches output that consists of one warning and Node's hint about --trace-warnings. */
  const EXACTLY_ONE_WARNING =
    /^\(node:\d+\) \[HOLDFAST_SQLITE_VERSION\] HoldfastWarning: SQLite 3\.45\.1 .*3\.51\.3 or newer.*\n.*--trace-warnings.*\n$/

  it('an old SQLite causes one warning for an application database, and none for the files of Holdfast', () => {
    const openStore = "sqliteStore({ path: 'a.db', Database: Libsql });"
    const openRecords = "sqliteRecords({ path: 'b.db', Database: Libsql });"
    const openApplicationDb = "const db = new Libsql('c.db'); db.exec('PRAGMA journal_mode = WAL');"
    const useFence = `${openApplicationDb} ${admitGrant}`
    const useTransactionRecords = `${openApplicationDb} const options = { key: 'k', fingerprint: fingerprintOf(1) };
      inTransaction(db, () => onceInTransaction(db, sqliteTransactionRecords(), options, () => 1));`
    const useEverything = `${openStore} { ${useFence} } ${openRecords} { ${useTransactionRecords} }`

    for (const program of [useFence, useTransactionRecords, useEverything]) {
      expect(runAndReadStderr(program)).toMatch(EXACTLY_ONE_WARNING)
    }

    // Holdfast protects its own files from the bug (checkpoint.test.ts).
    expect(runAndReadStderr(`${openStore} ${openRecords}`)).toBe('')
  })

  it('there is no warning for a newer SQLite, or for a database without a write-ahead log', () => {
    expect(
      runAndReadStderr(`const db = new DatabaseSync('a.db'); db.exec('PRAGMA journal_mode = WAL'); ${admitGrant}`),
    ).toBe('')
    expect(runAndReadStderr(`const db = new Libsql('c.db'); ${admitGrant}`)).toBe('')
  })

  it('--disable-warning silences the warning about an old SQLite', () => {
    const program = `const db = new Libsql('c.db'); db.exec('PRAGMA journal_mode = WAL'); ${admitGrant}`

    expect(runAndReadStderr(program, '--disable-warning=HOLDFAST_SQLITE_VERSION')).toBe('')
  })
})
