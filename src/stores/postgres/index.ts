// `holdfast/postgres`: leases and idempotency records in Postgres, and fences for the application's tables.

export type { AdmitOptions } from '../../fence/fence.js'
export { type PostgresChangesOptions, postgresChanges } from './changes/changes.js'
export type { PostgresTransaction } from './driver/application.js'
export type { PostgresClient } from './driver/client.js'
export type { PostgresNames } from './driver/names.js'
export type { PgConnection, PgPool } from './driver/pg-pool.js'
export type { PostgresJs } from './driver/postgres-js.js'
export {
  type PostgresFence,
  type PostgresFenceOptions,
  type PostgresFencePredicate,
  type PostgresFenceStatement,
  postgresFence,
} from './fence/fence.js'
export type { PostgresTransactionOf } from './fence/transaction.js'
export {
  type PostgresRecords,
  type PostgresRecordsOptions,
  postgresRecords,
  postgresRecordsCapabilities,
} from './idempotency/records.js'
export { type PostgresRecordsNames, postgresRecordsSchema } from './idempotency/sql.js'
export { type PostgresJournalOptions, postgresJournal } from './journal/journal.js'
export { postgresSchema } from './leases/schema.js'
export { type PostgresStore, type PostgresStoreOptions, postgresCapabilities, postgresStore } from './leases/store.js'
