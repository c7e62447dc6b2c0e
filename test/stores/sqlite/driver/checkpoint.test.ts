// An SQLite that can lose committed writes copies its log back only while no other connection can write (version.ts
// says why).
import { statSync, symlinkSync } from 'node:fs'
import { join } from 'node:path'
import Libsql from 'libsql'
import { expect, it } from 'vitest'
import type { SqliteDatabaseClass } from '../../../../src/stores/sqlite/index.js'
import { WAL_CHECKPOINT_BYTES } from '../../../../src/stores/sqlite/leases/schema.js'
import { pollRapidlyUntil } from '../../../servers/waiting.js'
import { makeAcquireRequest, runCase, type SqliteFixture } from '../harness.js'

const MIB = 1024 ** 2

/** A driver that says of each checkpoint whether another connection could write meanwhile. */
function watched({ connect: raw }: SqliteFixture, seen: string[]): SqliteDatabaseClass {
  return class extends (Libsql as SqliteDatabaseClass) {
    override exec(sql: string): unknown {
      if (!sql.includes('wal_checkpoint')) return super.exec(sql)
      const other = raw()
      try {
        other.exec('BEGIN IMMEDIATE')
        other.exec('ROLLBACK')
        seen.push('others can write')
      } catch (error) {
        seen.push(String((error as { code?: unknown }).code))
      }
      return super.exec(sql)
    }
  }
}

it('checkpoints come while the write lock is held, and the log does not grow without end', () =>
  runCase(
    {
      name: 'checkpoints',
      async run(fixture) {
        const seen: string[] = []
        const store = fixture.createStore({ Database: watched(fixture, seen) })
        const logBytes = () => statSync(`${fixture.path}-wal`).size
        let [round, most] = [0, 0]
        await pollRapidlyUntil('the log has been checkpointed', async () => {
          const claim = `claim ${round++}`
          const keys = Array.from({ length: 100 }, (_, index) => `key ${index}`)
          await Promise.all(
            keys.map((key) => store.acquire(makeAcquireRequest(key, claim, { meta: 'x'.repeat(4_000) }))),
          )
          await Promise.all(keys.map((key) => store.release({ key, claim, token: 0, holder: '' })))
          most = Math.max(most, logBytes())
          return seen.length >= 3
        })
        expect(new Set(seen)).toEqual(new Set(['SQLITE_BUSY']))
        expect(most).toBeLessThan(64 * MIB)
        await store.acquire(makeAcquireRequest('last', 'c'))
        expect(logBytes()).toBeLessThan(2 * WAL_CHECKPOINT_BYTES)
      },
    },
    Libsql,
  ))

it.each(['leases.db', 'link.db'])('the log that short-lived clients leave is copied back through %s', (name) =>
  runCase(
    {
      name: 'short-lived clients',
      async run(fixture) {
        const idle = fixture.createStore() // as long as it is open, closing the others makes no checkpoint
        await idle.acquire(makeAcquireRequest('idle', 'c'))
        const other = fixture.connect()
        other.exec('PRAGMA wal_autocheckpoint = 0; CREATE TABLE filler (text TEXT)')
        for (let index = 0; index < 12; index++) {
          other.exec('INSERT INTO filler VALUES (hex(zeroblob(500000)))')
        }
        const seen: string[] = []
        symlinkSync(fixture.path, join(fixture.folder, 'link.db'))
        fixture.createStore({ path: join(fixture.folder, name), Database: watched(fixture, seen) })
        expect(seen).toEqual(['SQLITE_BUSY'])
      },
    },
    Libsql,
  ),
)
