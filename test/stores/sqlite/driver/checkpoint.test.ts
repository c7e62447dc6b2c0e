// @module-tag unit
// libsql has an SQLite version that can lose committed writes during a checkpoint (see version.ts). On such a version,
// the store must checkpoint the write-ahead log only while no other connection can write.
import { statSync, symlinkSync } from 'node:fs'
import { join } from 'node:path'
import Libsql from 'libsql'
import { expect, it } from 'vitest'
import type { SqliteDatabaseClass } from '../../../../src/stores/sqlite/index.js'
import { WAL_CHECKPOINT_BYTES } from '../../../../src/stores/sqlite/leases/schema.js'
import { pollRapidlyUntil } from '../../../servers/waiting.js'
import { makeAcquireRequest, runCase, type SqliteFixture } from '../harness.js'

const MIB = 1024 ** 2

/** Wraps libsql. Before each checkpoint, another connection tries to take the write lock, and logs its result. */
function createProbingDriver({ connect }: SqliteFixture, lockAttempts: string[]): SqliteDatabaseClass {
  return class extends (Libsql as SqliteDatabaseClass) {
    override exec(sql: string): unknown {
      if (!sql.includes('wal_checkpoint')) return super.exec(sql)

      const other = connect()
      try {
        other.exec('BEGIN IMMEDIATE')
        other.exec('ROLLBACK')
        lockAttempts.push('others can write')
      } catch (error) {
        lockAttempts.push(String((error as { code?: unknown }).code))
      }
      return super.exec(sql)
    }
  }
}

it('under constant writes, each checkpoint runs with the write lock held, and the log stays bounded', () =>
  runCase(
    {
      name: 'checkpoints',
      async run(fixture) {
        const lockAttempts: string[] = []
        const store = fixture.createStore({ Database: createProbingDriver(fixture, lockAttempts) })
        const readLogBytes = () => statSync(`${fixture.path}-wal`).size

        let round = 0
        let maxLogBytes = 0
        await pollRapidlyUntil('the log has been checkpointed', async () => {
          // The large `meta` makes the log grow quickly.
          const claim = `claim ${round++}`
          const keys = Array.from({ length: 100 }, (_, index) => `key ${index}`)
          await Promise.all(
            keys.map((key) => store.acquire(makeAcquireRequest(key, claim, { meta: 'x'.repeat(4_000) }))),
          )
          await Promise.all(keys.map((key) => store.release({ key, claim, token: 0, holder: '' })))
          maxLogBytes = Math.max(maxLogBytes, readLogBytes())
          return lockAttempts.length >= 3
        })

        expect(new Set(lockAttempts)).toEqual(new Set(['SQLITE_BUSY']))
        expect(maxLogBytes).toBeLessThan(64 * MIB)

        // SQLite truncates the log at the first write after a checkpoint.
        await store.acquire(makeAcquireRequest('last', 'c'))
        expect(readLogBytes()).toBeLessThan(2 * WAL_CHECKPOINT_BYTES)
      },
    },
    Libsql,
  ))

it.each(['leases.db', 'link.db'])('opening %s checkpoints a large log left by earlier clients', (fileName) =>
  runCase(
    {
      name: 'short-lived clients',
      async run(fixture) {
        // SQLite checkpoints when the last connection closes, which this open store prevents.
        const idleStore = fixture.createStore()
        await idleStore.acquire(makeAcquireRequest('idle', 'c'))

        // Writes 12 MB with automatic checkpoints off, so that a checkpoint is due.
        const other = fixture.connect()
        other.exec('PRAGMA wal_autocheckpoint = 0; CREATE TABLE filler (text TEXT)')
        for (let index = 0; index < 12; index++) {
          other.exec('INSERT INTO filler VALUES (hex(zeroblob(500000)))')
        }

        const lockAttempts: string[] = []
        symlinkSync(fixture.path, join(fixture.folder, 'link.db'))
        fixture.createStore({
          path: join(fixture.folder, fileName),
          Database: createProbingDriver(fixture, lockAttempts),
        })

        expect(lockAttempts).toEqual(['SQLITE_BUSY'])
      },
    },
    Libsql,
  ),
)
