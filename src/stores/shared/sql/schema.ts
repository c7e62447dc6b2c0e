// The tables of one feature, and the messages for tables that were dropped or emptied.
import { StoreError } from '../../../core/errors.js'
import type { Trouble } from '../../../core/warnings.js'
import type { Executor } from './driver.js'

export interface Schema {
  /** Names the tables in messages: "the tables of the leases". */
  readonly name: string
  /** The command that prints the SQL of the tables: "holdfast schema postgres --records". */
  readonly command: string
  /** What is lost with the tables, as a sentence without its full stop. */
  readonly loss: string
  /** Reads the catalog. Must not fail for a missing table, since that would abort a transaction. */
  inspect(executor: Executor): Promise<Condition>
  /**
   * Creates missing tables and migrates old ones, through the pool or in `tx`. It can run again, and in several
   * processes at once.
   */
  create(tx?: Executor): Promise<void>
}

export interface Condition {
  /** The tables that do not exist, or lack a required row. */
  readonly missing: readonly string[]
  /** Whether a table or routine of an earlier installation is left. This tells a repair from a first installation. */
  readonly wasInstalled: boolean
}

export const repairTrouble = ({ name, loss }: Pick<Schema, 'name' | 'loss'>, missing: readonly string[]): Trouble => ({
  code: 'HOLDFAST_TABLES_REPAIRED',
  key: missing.join(),
  summary: `data was lost: ${missing.join(', ')} had been dropped or emptied, so Holdfast repaired ${name}`,
  nextStep: `${loss}. Exclude Holdfast's tables from migrations and cleanup scripts`,
})

/** The error for missing tables that this call may not create. */
export const missingTablesError = ({ name, command }: Pick<Schema, 'name' | 'command'>, cause?: unknown): StoreError =>
  new StoreError(`cannot use ${name}: something is missing or was emptied. Run the SQL that \`${command}\` prints`, {
    outcome: 'none',
    permanent: true,
    cause,
  })
