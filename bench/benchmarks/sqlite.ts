// Measures acquiring and releasing an uncontended lock in an SQLite file, with each installed driver. The baseline is
// an upsert and a delete.
import { type SqliteDatabase, sqliteStore } from 'holdfast/sqlite'
import { type Call, type Comparison, ONE, type Rates } from '../harness/benchmark.js'
import { type Driver, installedDrivers, openPlainSqlite, SQLITE_SLICE_MS } from '../measure/drivers.js'
import { acquireSubject, TTL_MS, workerKey } from '../measure/locks.js'
import { scratchFile } from '../measure/scratch.js'

function upsertAndDelete(db: SqliteDatabase): Call {
  db.exec('CREATE TABLE lock (key TEXT PRIMARY KEY, claim TEXT NOT NULL, expires_ms INTEGER NOT NULL)')
  const upsert = db.prepare(`INSERT INTO lock (key, claim, expires_ms) VALUES (?, ?, ?) ON CONFLICT (key)
    DO UPDATE SET claim = excluded.claim, expires_ms = excluded.expires_ms WHERE expires_ms <= ?`)
  const remove = db.prepare('DELETE FROM lock WHERE key = ? AND claim = ?')
  return (worker, n) => {
    const [key, claim, nowMs] = [workerKey('raw', worker, n), `claim:${n}`, Date.now()]
    if (upsert.run(key, claim, nowMs + TTL_MS, nowMs).changes !== 1) throw new Error('not granted')
    remove.run(key, claim)
  }
}

const comparison = ({ name, Database }: Driver): Comparison => ({
  columns: [{ ...ONE, title: name }],
  sliceMs: SQLITE_SLICE_MS,
  baseline: { name: 'upsert, delete', open: (defer) => upsertAndDelete(openPlainSqlite(Database, defer)) },
  subjects: [acquireSubject((defer) => sqliteStore({ path: scratchFile(defer), Database, synchronous: 'normal' }))],
})

export default {
  title: 'Acquire and release in an SQLite file',
  seconds: 0.6,
  comparisons: installedDrivers().map(comparison),
} satisfies Rates
