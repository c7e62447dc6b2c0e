// The file's format, version 1: one row for each key, and one row about the file. Golden files in test/stores/sqlite/golden
// keep it.
import { InvalidArgumentError, StoreError } from '../../../core/errors.js'
import { prepareReader, rollbackQuietly, type SqliteDatabase } from '../driver/client.js'

/** Marks the file as ours: "Hldf" in ASCII. */
const APPLICATION_ID = 0x486c6466

/** The format that this code reads and writes, kept as `PRAGMA user_version`. */
const FORMAT_VERSION = 1

/**
 * A transaction writes one or two pages. With the default of 4 KiB, a third of its time goes into copying and
 * checksumming unchanged bytes. The log reaches the same size before a checkpoint as by default.
 */
const PAGE_BYTES = 1024
const CHECKPOINT_PAGES = 4000

/** The log is copied back into the file when it has grown to about this. */
export const LOG_BYTES = CHECKPOINT_PAGES * PAGE_BYTES

/**
 * `holdfast_lease` holds the states of `protocol/protocol.ts`, one row for each key. Times are ms of the store's clock.
 * `meta`, `ended` and `queue` are JSON, NULL when there is nothing. `at_ms` is when the row was last written.
 * shared-holders.ts describes the row of a key with several holders.
 *
 * `holdfast_file` has one row. `offset_ms` is added to the machine's clock: it grows when the clock stepped back.
 * `pruned_token` is the biggest token of a row that was forgotten: a key without a row starts above it.
 */
export const SCHEMA = `\
CREATE TABLE holdfast_lease (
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
CREATE TABLE holdfast_file (
  id INTEGER NOT NULL PRIMARY KEY CHECK (id = 1),
  offset_ms INTEGER NOT NULL,
  pruned_token INTEGER NOT NULL
) STRICT;
INSERT INTO holdfast_file (id, offset_ms, pruned_token) VALUES (1, 0, 0);
PRAGMA application_id = ${APPLICATION_ID};
PRAGMA user_version = ${FORMAT_VERSION};
`

/**
 * Configures a new connection and creates the tables if they are missing. Several processes may do this at once. It
 * throws the driver's BUSY while another has the lock; the caller must then discard the connection and retry.
 */
export function prepareFile(db: SqliteDatabase, path: string, synchronous: 'normal' | 'full'): void {
  const found = identify(db)
  checkIdentity(found, path)
  if (found.tables === 0) db.exec(`PRAGMA page_size = ${PAGE_BYTES}`)
  db.exec('PRAGMA journal_mode = WAL')
  if (pragma(db, 'journal_mode') !== 'wal') {
    throw new StoreError(
      `${path} cannot have a write-ahead log: put it on a local file system that supports shared memory`,
      {
        outcome: 'none',
      },
    )
  }
  db.exec(`PRAGMA synchronous = ${synchronous}; PRAGMA wal_autocheckpoint = ${CHECKPOINT_PAGES}`)
  if (found.tables === 0) create(db, path)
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

function create(db: SqliteDatabase, path: string): void {
  db.exec('BEGIN IMMEDIATE')
  try {
    const found = identify(db) // another process may have created the tables meanwhile
    checkIdentity(found, path)
    if (found.tables === 0) db.exec(SCHEMA)
    db.exec('COMMIT')
  } catch (error) {
    rollbackQuietly(db)
    throw error
  }
}
