// The interface to the real ORMs of test/clients/orms. That folder is compiled separately, since its packages are heavy.
import type { Engine, OrmObject } from '../../../../src/stores/shared/sql/orms.js'
import type { SynchronousDrizzle } from '../../../../src/stores/sqlite/driver/orm.js'

export const ORMS = ['Prisma', 'Drizzle', 'TypeORM', 'Sequelize', 'Kysely', 'Knex', 'MikroORM'] as const
export const ONLY_ON_POSTGRES = [
  'Drizzle on postgres.js',
  'Drizzle on postgres.js 4',
  'TypeORM with a QueryRunner',
] as const
export type OrmName = (typeof ORMS | typeof ONLY_ON_POSTGRES)[number]

export interface Place {
  readonly engine: Engine
  /** For SQLite, the path of the file. */
  readonly url: string
}

/** `write` inserts a row into `notes`, with the ORM's own methods. */
export interface Opened {
  readonly db: OrmObject
  transaction<T>(work: (tx: OrmObject, write: (id: string) => PromiseLike<unknown>) => Promise<T>): Promise<T>
  close(): unknown
}

export interface OpenedSynchronously {
  readonly db: SynchronousDrizzle
  transaction<T>(work: (tx: SynchronousDrizzle, write: (id: string) => unknown) => T): T
  close(): unknown
}

export type Openers = Record<OrmName, (place: Place) => Opened | Promise<Opened>> & {
  /** Prisma with an extension for row-level security, which runs each statement in a transaction of its own. */
  prismaWithTenant(place: Place): Opened
  synchronousDrizzle(path: string): OpenedSynchronously
}

export const ORMS_FOLDER = new URL('../../../clients/orms/', import.meta.url)

export const loadOrms = async (): Promise<Openers> => (await import(new URL('open.ts', ORMS_FOLDER).href)).openers
