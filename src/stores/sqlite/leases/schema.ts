// The file's format, version 1: one row per key, and one row about the file. The samples in test/stores/sqlite/golden
// guard this format.
import { InvalidArgumentError, StoreError } from '../../../core/errors.js'
import { prepareReader, rollbackQuietly, type SqliteDatabase } from '../driver/client.js'

/** Marks the file as Holdfast's: "Hldf" in ASCII. */
const APPLICATION_ID = 0x486c6466

/** The format that this code reads and writes, kept as `PRAGMA user_version`. */
const FORMAT_VERSION = 1

/**
 * A transaction writes one or two pages. With the default of 4 KiB, a third of its time goes into copying and
 * checksumming unchanged bytes. CHECKPOINT_PAGES is raised in proportion, so the log keeps its default size.
 */
const PAGE_BYTES = 1024
const CHECKPOINT_PAGES = 4000

/** The log is copied back into the file when it reaches about this size. */
export const LOG_BYTES = CHECKPOINT_PAGES * PAGE_BYTES

/**
 * `holdfast_lease` holds the states of `protocol/protocol.ts`, one row for each key. Times are ms of the store's clock.
 * `meta`, `ended` and `queue` are JSON, or NULL if empty. `at_ms` is when the row was last written. shared-holders.ts
 * describes the row of a key with several holders.
 *
 * `holdfast_file` has one row. `offset_ms` is added to the machine's clock: it grows when that clock is set back.
 * `pruned_token` is the highest token of any deleted row. A key without a row starts above that token.
 */
export const SCHEMA = `\
CREATE TABLE IF NOT EXISTS holdfast_lease (
  key TEXT NOT NULL COLLATE BINARY PRIMARY KEY,
  token INTEGER NOT NULL,
  claim TEXT NOT NULL,
  holder TEXT NOT NULL,
  ttl_ms INTEGER NOT NULL,
  granted_ms INTEGER NOT NULL,
  expires_ms INTEGER NOT NULL,
  revoked INTEGER NOT NULL,
  changes INTEGER NOT NULL,
  meta TEXT,
  last_ended TEXT NOT NULL,
  ended TEXT,
  queue TEXT,
  reserved_until_ms INTEGER NOT NULL,
  at_ms INTEGER NOT NULL
) WITHOUT ROWID, STRICT;
CREATE TABLE IF NOT EXISTS holdfast_file (
  id INTEGER NOT NULL PRIMARY KEY CHECK (id = 1),
  offset_ms INTEGER NOT NULL,
  pruned_token INTEGER NOT NULL
) STRICT;
INSERT OR IGNORE INTO holdfast_file (id, offset_ms, pruned_token) VALUES (1, 0, 0);
PRAGMA application_id = ${APPLICATION_ID};
PRAGMA user_version = ${FORMAT_VERSION};
`

/**
 * `holdfast_meta` is created on demand, so files of earlier versions need no migration. The row `pruned_up_to` is the
 * key after which the next pruning pass starts. The row `has_records` says that `holdfast_record` should exist.
 */
export const META_TABLE = 'CREATE TABLE IF NOT EXISTS holdfast_meta (name TEXT PRIMARY KEY, value TEXT NOT NULL) STRICT'
export const MARK_HAS_RECORDS = `${META_TABLE}; INSERT OR IGNORE INTO holdfast_meta VALUES ('has_records', '')`
const HAS_RECORDS = "FROM holdfast_meta WHERE name = 'has_records'"

/** The consequence of losing each table. */
const LOSSES: Readonly<Record<string, string>> = {
  holdfast_lease: 'Holders lose their leases at their next renewal',
  holdfast_file: "Tokens of deleted keys rise only by this machine's clock",
  holdfast_record: 'A repeated `once` runs its function again',
}

export const lossOf = (tables: readonly string[]): string => tables.map((table) => LOSSES[table]).join('. ')

/**
 * Returns the tables that were dropped or lack their required row. For a file that Holdfast never used, the list is
 * empty.
 */
export function findLostTables(db: SqliteDatabase): string[] {
  if (pragma(db, 'application_id') !== APPLICATION_ID) return []
  const hasRow = (from: string) => prepareReader(db, `SELECT 1 ${from}`).all().length > 0
  const exists = (table: string) => hasRow(`FROM sqlite_schema WHERE name = '${table}'`)
  const lost: string[] = []
  if (!exists('holdfast_lease')) lost.push('holdfast_lease')
  if (!exists('holdfast_file') || !hasRow('FROM holdfast_file')) lost.push('holdfast_file')
  // The row `has_records` is written after its table, so it is read first. Otherwise a table that another process is
  // just creating could look lost.
  if (exists('holdfast_meta') && hasRow(HAS_RECORDS) && !exists('holdfast_record')) lost.push('holdfast_record')
  return lost
}

/**
 * Configures a new connection, and creates or repairs the tables. Returns the repaired tables. Several processes may
 * call it at once. While another process has the lock it throws BUSY, and the caller must discard the connection.
 */
export function prepareFile(db: SqliteDatabase, path: string, synchronous: 'normal' | 'full'): string[] {
  const found = identify(db)
  checkIdentity(found, path)
  if (found.tables === 0) db.exec(`PRAGMA page_size = ${PAGE_BYTES}`)
  db.exec('PRAGMA journal_mode = WAL')
  if (pragma(db, 'journal_mode') !== 'wal') {
    throw new StoreError(
      `${path} cannot have a write-ahead log: put it on a local file system that supports shared memory`,
      { outcome: 'none' },
    )
  }
  db.exec(`PRAGMA synchronous = ${synchronous}; PRAGMA wal_autocheckpoint = ${CHECKPOINT_PAGES}`)
  return found.tables === 0 || findLostTables(db).length > 0 ? install(db, path) : []
}

interface Identity {
  readonly applicationId: unknown
  readonly version: unknown
  readonly tables: unknown
}

/** Counts the tables first. If another process creates them between two reads, the file still counts as empty. */
const identify = (db: SqliteDatabase): Identity => ({
  tables: prepareReader(db, 'SELECT count(*) FROM sqlite_schema').first()?.[0],
  applicationId: pragma(db, 'application_id'),
  version: pragma(db, 'user_version'),
})

const pragma = (db: SqliteDatabase, name: string) => prepareReader(db, `PRAGMA ${name}`).first()?.[0]

function checkIdentity({ applicationId, version, tables }: Identity, path: string): void {
  if (tables === 0) return
  if (applicationId !== APPLICATION_ID) {
    throw new InvalidArgumentError(
      'path',
      path,
      'must be a file of its own: this one is the database of another application, whose transactions would block the leases',
    )
  }
  if (typeof version === 'number' && version <= FORMAT_VERSION) return
  throw new StoreError(
    `${path} has format ${version}, newer than the ${FORMAT_VERSION} of this Holdfast: update Holdfast here, or use another file`,
    { outcome: 'none' },
  )
}

function install(db: SqliteDatabase, path: string): string[] {
  db.exec('BEGIN IMMEDIATE')
  try {
    // Another process may have created or repaired the tables before this one got the lock.
    checkIdentity(identify(db), path)
    const lost = findLostTables(db)
    db.exec(SCHEMA)
    // The next write of a record creates the table and the marker again.
    if (lost.includes('holdfast_record')) db.exec(`DELETE ${HAS_RECORDS}`)
    db.exec('COMMIT')
    return lost
  } catch (error) {
    rollbackQuietly(db)
    throw error
  }
}
