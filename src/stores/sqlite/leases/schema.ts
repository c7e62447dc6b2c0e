// Creates, checks and repairs the tables in the store's SQLite file.
import { InvalidArgumentError, StoreError } from '../../../core/errors.js'
import { inWriteTransaction, prepareReader, type SqliteDatabase } from '../driver/client.js'

/** Marks the file as Holdfast's: "Hldf" in ASCII. */
const APPLICATION_ID = 0x486c6466

/** The format that this code reads and writes, kept as `PRAGMA user_version`. */
const FORMAT_VERSION = 1

/**
 * A transaction changes a few bytes in one or two pages, but SQLite copies and checksums whole pages. With the default
 * page size of 4 KiB, that takes a third of the transaction's time. These pages are a quarter of the default size.
 * CHECKPOINT_PAGES is four times its default, so the write-ahead log keeps its default size in bytes.
 */
const PAGE_BYTES = 1024
const CHECKPOINT_PAGES = 4000

/** The log is copied back into the file when it reaches about this size. */
export const WAL_CHECKPOINT_BYTES = CHECKPOINT_PAGES * PAGE_BYTES

/**
 * `holdfast_lease` has one row for each key, with the key's state as protocol/protocol.ts defines it. `meta`, `ended`
 * (withdrawn or revoked claims) and `queue` (waiters) are JSON, or NULL if empty. `at_ms` is when the row was last
 * written. shared-holders.ts describes the row of a key with several holders.
 *
 * `holdfast_file` has one row. All stored times are the machine's clock in ms plus `offset_ms`. When the machine's
 * clock has been set back, the store raises `offset_ms` to compensate. `pruned_token` is the highest token of any
 * deleted row. When a key without a row is granted, it gets a token above `pruned_token`.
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
 * `holdfast_meta` is created when it is first needed, so a file without it needs no migration. It
 * has up to two rows:
 * - `pruned_up_to` holds the key after which the next pruning pass starts.
 * - `has_records` says that `holdfast_record`, the table of idempotency records, has been created. If `has_records`
 *   exists but `holdfast_record` is missing, then `holdfast_record` was dropped.
 */
export const CREATE_META_TABLE_SQL =
  'CREATE TABLE IF NOT EXISTS holdfast_meta (name TEXT PRIMARY KEY, value TEXT NOT NULL) STRICT'
export const MARK_HAS_RECORDS_SQL = `${CREATE_META_TABLE_SQL}; INSERT OR IGNORE INTO holdfast_meta VALUES ('has_records', '')`
const FROM_RECORDS_MARKER_SQL = "FROM holdfast_meta WHERE name = 'has_records'"

const CONSEQUENCE_BY_LOST_TABLE: Readonly<Record<string, string>> = {
  holdfast_lease: 'Holders lose their leases at their next renewal',
  holdfast_file: 'Tokens of deleted keys keep increasing unless the system clock steps back',
  holdfast_record: 'A repeated `once` runs its function again',
}

export const describeLoss = (tables: readonly string[]): string =>
  tables.map((table) => CONSEQUENCE_BY_LOST_TABLE[table]).join('. ')

export function findLostTables(db: SqliteDatabase): string[] {
  if (readPragma(db, 'application_id') !== APPLICATION_ID) return []

  const hasRow = (fromClause: string) => prepareReader(db, `SELECT 1 ${fromClause}`).all().length > 0
  const tableExists = (table: string) => hasRow(`FROM sqlite_schema WHERE name = '${table}'`)

  const lostTables: string[] = []
  if (!tableExists('holdfast_lease')) lostTables.push('holdfast_lease')
  if (!tableExists('holdfast_file') || !hasRow('FROM holdfast_file')) lostTables.push('holdfast_file')
  // Check the marker before the table. Another process may be creating the table and then the marker right now, so in
  // the opposite order, this could miss the table, find the marker, and wrongly report a loss.
  if (tableExists('holdfast_meta') && hasRow(FROM_RECORDS_MARKER_SQL) && !tableExists('holdfast_record'))
    lostTables.push('holdfast_record')
  return lostTables
}

/**
 * Configures a new connection, and creates or repairs the tables. Returns the repaired tables. Several processes may
 * call this function at once. If another process has the write lock, this function may throw BUSY. The caller must then
 * discard the connection.
 */
export function prepareFile(db: SqliteDatabase, path: string, synchronous: 'normal' | 'full'): string[] {
  const identity = readFileIdentity(db)
  checkFileIdentity(identity, path)

  if (identity.tableCount === 0) db.exec(`PRAGMA page_size = ${PAGE_BYTES}`)
  db.exec('PRAGMA journal_mode = WAL')
  if (readPragma(db, 'journal_mode') !== 'wal') {
    throw new StoreError(
      `${path} cannot use a write-ahead log: put it on a local file system that supports shared memory`,
      { outcome: 'none' },
    )
  }
  db.exec(`PRAGMA synchronous = ${synchronous}; PRAGMA wal_autocheckpoint = ${CHECKPOINT_PAGES}`)

  return identity.tableCount === 0 || findLostTables(db).length > 0 ? createMissingTables(db, path) : []
}

interface FileIdentity {
  readonly applicationId: unknown
  readonly version: unknown
  readonly tableCount: unknown
}

/**
 * Another process may create the tables between these reads, so the tables are counted first. If `application_id` were
 * read first, this code could see no id and then some tables. It would mistake the file for the database of another
 * application.
 */
const readFileIdentity = (db: SqliteDatabase): FileIdentity => ({
  tableCount: prepareReader(db, 'SELECT count(*) FROM sqlite_schema').first()?.[0],
  applicationId: readPragma(db, 'application_id'),
  version: readPragma(db, 'user_version'),
})

const readPragma = (db: SqliteDatabase, name: string) => prepareReader(db, `PRAGMA ${name}`).first()?.[0]

function checkFileIdentity({ applicationId, version, tableCount }: FileIdentity, path: string): void {
  if (tableCount === 0) return
  if (applicationId !== APPLICATION_ID) {
    throw new InvalidArgumentError(
      'path',
      path,
      'must be a separate file, not an application database, whose transactions would block the leases',
    )
  }

  if (typeof version === 'number' && version <= FORMAT_VERSION) return
  throw new StoreError(
    `${path} has format ${version}, but this version of Holdfast supports only ${FORMAT_VERSION}: upgrade Holdfast, or use another file`,
    { outcome: 'none' },
  )
}

function createMissingTables(db: SqliteDatabase, path: string): string[] {
  return inWriteTransaction(db, () => {
    // Another process may have created or repaired the tables before this one got the lock.
    checkFileIdentity(readFileIdentity(db), path)
    const lostTables = findLostTables(db)

    db.exec(SCHEMA)
    // The next write of an idempotency record creates `holdfast_record` and the row `has_records` again.
    if (lostTables.includes('holdfast_record')) db.exec(`DELETE ${FROM_RECORDS_MARKER_SQL}`)
    return lostTables
  })
}
