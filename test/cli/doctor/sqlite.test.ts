// `holdfast doctor` reports the SQLite version of the application that uses a file, which may be older than its own.
import { DatabaseSync } from '@photostructure/sqlite'
import type { LeaseStore } from 'holdfast'
import { type SqliteDatabaseClass, sqliteStore } from 'holdfast/sqlite'
import Libsql from 'libsql'
import { expect, it } from 'vitest'
import type { Finding } from '../../../src/cli/doctor/finding.js'
import { place } from '../harness.js'

/** Makes the file grow. */
async function use(store: LeaseStore): Promise<void> {
  const keys = Array.from({ length: 40 }, (_, index) => `key ${index}`)
  await Promise.all(keys.map((key) => store.acquire({ key, claim: 'c', holder: 'h', ttlMs: 1_000 })))
}

it.each<[string, SqliteDatabaseClass, Partial<Finding>]>([
  ['libsql', Libsql, { level: 'warning', read: expect.stringContaining('3.45.1 when the file last grew') }],
  ['@photostructure/sqlite', DatabaseSync, { level: 'ok', advice: '' }],
])('an application that uses %s', async (_, Database, finding) => {
  const here = place()
  const path = here.file('application.db')
  const store = sqliteStore({ path, Database })
  await use(store)
  const { stdout, stderr, code } = await here.holdfast('doctor', '--json', '--store', `sqlite:${path}`)
  await store.close()
  expect({ stderr, code }).toEqual({ stderr: '', code: 0 })
  const { findings } = JSON.parse(stdout) as { findings: Finding[] }
  expect(findings.find(({ what }) => what === 'version')).toMatchObject(finding)
})
