// The options and capabilities that the idempotency records of Postgres and MySQL have in common.
import type { Clock } from '../../../core/clock.js'
import { KEY_BYTES_MAX } from '../../../core/keys.js'
import type { RecordsCapabilities } from '../../../idempotency/contract.js'

export interface SqlRecordsOptions {
  /**
   * Whether a missing table is created on first use. Default true. With false, run the SQL of `postgresRecordsSchema`
   * or `mysqlRecordsSchema`.
   */
  readonly migrate?: boolean
  /** For timeouts. Default: the system clock. */
  readonly clock?: Clock
}

export const SQL_RECORDS_CAPABILITIES: RecordsCapabilities = {
  clock: 'server',
  survives: ['client restart', 'store restart', 'power loss'],
  keyBytesMax: KEY_BYTES_MAX,
}
