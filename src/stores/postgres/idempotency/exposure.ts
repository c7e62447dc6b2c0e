// If the HTTP API of Supabase or Neon exposes the table of records, anyone with the public API key can read saved
// results, and forge them (see driver/http-api.ts). So no key is claimed until the table has been seen hidden.
import { StoreError } from '../../../core/errors.js'
import { singleFlight } from '../../../core/single-flight.js'
import type { Executor } from '../../shared/sql/driver.js'
import { findExposedTables, tryHideSql } from '../driver/http-api.js'
import type { RecordsSql } from './sql.js'

export class ExposureCheck {
  /** An API that is enabled later is only noticed at the next start. */
  hasPassed = false
  readonly #shipped: RecordsSql['shipped']
  readonly #mayHide: boolean

  constructor(shipped: RecordsSql['shipped'], { migrate }: { readonly migrate: boolean }) {
    this.#shipped = shipped
    this.#mayHide = migrate
  }

  /** Tries to hide an exposed table, and rejects if it stays exposed. A missing table is hidden when it is created. */
  async run(executor: Executor): Promise<void> {
    const { tables, lock, command } = this.#shipped
    const [exposedTable] = await findExposedTables(executor, tables)
    if (exposedTable === undefined) {
      this.hasPassed = true
      return
    }

    // This does not count as a pass, because the application may roll its transaction back.
    if (this.#mayHide) await executor.query(tryHideSql(tables[0] as string, lock))
    if ((await findExposedTables(executor, tables)).length === 0) return

    throw new StoreError(
      `a claim was refused, because an HTTP API such as Supabase's can read and change the saved results in ${exposedTable}: as the table's owner, run the SQL that \`${command}\` prints`,
      { outcome: 'none', permanent: true },
    )
  }

  /** Like `run`, but concurrent calls share one check. A transaction cannot share it, and cannot wait for the pool. */
  readonly runOnPool: (pool: Executor) => Promise<void> = singleFlight((pool) => this.run(pool))
}
