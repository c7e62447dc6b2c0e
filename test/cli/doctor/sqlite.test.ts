// `holdfast doctor` reports lost tables, and the SQLite version of the application, which may be older than its own.
import { DatabaseSync } from '@photostructure/sqlite'
import type { LeaseStore } from 'holdfast'
import { type SqliteDatabaseClass, sqliteStore } from 'holdfast/sqlite'
import Libsql from 'libsql'
import { expect, it } from 'vitest'
import type { Finding } from '../../../src/cli/doctor/finding.js'
import { findLostTables } from '../../../src/stores/sqlite/leases/schema.js'
import { createWorkspace } from '../harness.js'

/** SQLite writes its version into the file's header when the file grows. */
async function growFile(store: LeaseStore): Promise<void> {
  const keys = Array.from({ length: 40 }, (_, index) => `key ${index}`)
  await Promise.all(keys.map((key) => store.acquire({ key, claim: 'c', holder: 'h', ttlMs: 1_000 })))
}

it.each<[string, SqliteDatabaseClass, Partial<Finding>]>([
  ['libsql', Libsql, { level: 'warning', read: expect.stringContaining('3.45.1 in the file header') }],
  ['@photostructure/sqlite', DatabaseSync, { level: 'ok', advice: '' }],
])('doctor rates the SQLite version of an application that uses %s', async (_, Database, expectedFinding) => {
  const workspace = createWorkspace()
  const path = workspace.file('application.db')
  const store = sqliteStore({ path, Database })
  await growFile(store)

  const { stdout, stderr, code } = await workspace.holdfast('doctor', '--json', '--store', `sqlite:${path}`)
  await store.close()

  expect({ stderr, code }).toEqual({ stderr: '', code: 0 })
  const { findings } = JSON.parse(stdout) as { findings: Finding[] }
  expect(findings.find(({ what }) => what === 'version')).toMatchObject(expectedFinding)
})

it.each(['DELETE FROM holdfast_file', 'DROP TABLE holdfast_file; DROP TABLE holdfast_lease'])(
  'doctor reports lost tables after "%s", and leaves the repair to the application',
  async (damagingSql) => {
    const workspace = createWorkspace()
    const path = workspace.file('leases.db')
    await sqliteStore({ path, Database: DatabaseSync }).close()
    const db = new DatabaseSync(path)
    db.exec(damagingSql)

    const { stdout, stderr } = await workspace.holdfast('doctor', '--store', `sqlite:${path}`)

    expect(stderr).toBe('')
    expect(stdout).toMatch(/warning +tables +dropped or emptied: .*holdfast_file/)
    expect(findLostTables(db)).toContain('holdfast_file')
    db.close()
  },
)
