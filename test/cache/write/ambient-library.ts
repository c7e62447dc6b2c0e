// The interface to the libraries of test/clients/orms/ambient.ts, which join transactions through the async context.
import type { AmbientTransactions } from '../../../src/cache/types.js'
import type { OrmObject } from '../../../src/stores/shared/sql/orms.js'

export const LIBRARIES = ['typeorm-transactional', 'nestjs-cls', 'Sequelize', 'MikroORM'] as const

/** The functions of docs/guides/cache-transactions.md. */
export type Recipes = Record<
  `${'typeorm' | 'sequelize' | 'mikroOrm'}Transactions`,
  (from: unknown) => AmbientTransactions
>

export interface Library {
  readonly ambientTransactions: AmbientTransactions
  transactional<T>(work: () => Promise<T>): Promise<T>
  savepoint<T>(work: () => Promise<T>): Promise<T>
  /** Joins the caller's transaction. */
  query(sql: string): Promise<Record<string, unknown>[]>
  /** The object that docs/guides/orms.md says to pass to `fence.admit`. */
  tx(): OrmObject
  close(): unknown
}

export type Libraries = Record<(typeof LIBRARIES)[number], (url: string, recipes: Recipes) => Promise<Library>>
