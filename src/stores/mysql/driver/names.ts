// The names of the store's tables and procedures, in any database and for any table name, quoted against SQL injection.
import { InvalidArgumentError } from '../../../core/errors.js'
import { VERSION } from '../../shared/sql/schema-version.js'

/** Where the tables are. */
export interface MysqlNames {
  /** The database, which is created if it does not exist. Default: that of the pool. */
  readonly database?: string
  /** The table of leases. Other tables and procedures are named after it. Default `holdfast_lease`. */
  readonly table?: string
}

/** The options of `mysqlStore`. `mysqlSchema` accepts the same object, and reads the names. */
export const STORE_OPTIONS = [
  'database',
  'table',
  'migrate',
  'retentionMs',
  'endedRetentionMs',
  'clock',
  'random',
] as const

/** MySQL refuses longer names. */
const NAME_LENGTH_MAX = 64
/** Leaves room for the longest suffix. */
const TABLE_LENGTH_MAX = 46

/**
 * The name in backticks, which quote names under any `sql_mode`. Throws InvalidArgumentError for a name that MySQL
 * refuses.
 */
export function identifier(option: string, name: unknown, lengthMax = NAME_LENGTH_MAX): string {
  if (typeof name !== 'string' || name === '' || /[\0\uD800-\uDFFF]/.test(name) || name.endsWith(' ')) {
    throw new InvalidArgumentError(
      option,
      name,
      'must be a name that MySQL accepts: non-empty text of characters up to U+FFFF, without NUL, not ending in a space',
    )
  }
  if (name.length > lengthMax) {
    throw new InvalidArgumentError(option, name, `must be at most ${lengthMax} characters long`)
  }
  return `\`${name.replaceAll('`', '``')}\``
}

/** The quoted names of one store. */
export interface Names {
  /** Undefined: the database of the pool. */
  readonly database: string | undefined
  readonly leases: string
  readonly waiters: string
  readonly holders: string
  readonly waiterLimits: string
  readonly ended: string
  readonly meta: string
  /** The quoted name of a procedure. */
  procedure(name: string, version?: number): string
}

export function namesOf({ database, table = 'holdfast_lease' }: MysqlNames = {}): Names {
  const inDatabase = database === undefined ? undefined : identifier('database', database)
  identifier('table', table, TABLE_LENGTH_MAX)
  const withSuffix = (suffix: string) =>
    `${inDatabase === undefined ? '' : `${inDatabase}.`}${identifier('table', table + suffix)}`
  return {
    database: inDatabase,
    leases: withSuffix(''),
    waiters: withSuffix('_waiter'),
    holders: withSuffix('_holder'),
    waiterLimits: withSuffix('_waiter_limit'),
    ended: withSuffix('_ended'),
    meta: withSuffix('_meta'),
    procedure: (name, version = VERSION) => withSuffix(`_v${version}_${name}`),
  }
}
