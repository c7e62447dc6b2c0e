// @module-tag unit
// Runs the shared tests of idempotency records on SQLite, with two connections to one file and a virtual clock.
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import Database from 'libsql'
import { it } from 'vitest'
import { sqliteRecords } from '../../../../src/stores/sqlite/index.js'
import { VirtualClock } from '../../../../src/testing/index.js'
import { expectSameAsProtocol } from '../../../idempotency/histories.js'
import { defineRecordTests } from '../../../idempotency/run-cases.js'

defineRecordTests('sqlite', () => {
  const clock = new VirtualClock()
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-records-'))
  const openRecords = () => sqliteRecords({ path: join(folder, 'records.db'), Database, clock })
  const records = openRecords()
  const other = openRecords()

  return {
    records,
    other,
    unitMs: 80,
    passMs: (ms) => clock.advance(ms),
    async close() {
      await Promise.all([records.close(), other.close()])
      rmSync(folder, { recursive: true, force: true })
    },
  }
})

it('SQLite records give the same responses and stored records as the protocol, in random histories', async () => {
  const clock = new VirtualClock()
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-records-'))
  const records = sqliteRecords({ path: join(folder, 'records.db'), Database, clock, synchronous: 'normal' })

  await expectSameAsProtocol(records, async (_, ms) => clock.advance(ms), 100)

  await records.close()
  rmSync(folder, { recursive: true, force: true })
})
