// The code that the fences of all SQL engines share. It checks the arguments of `fence.predicate`, reads from the result
// of a statement whether the fence refused a token, and has the common parts of `fence.prune`.

import { backoffMs } from '../../../core/backoff.js'
import { hasMethods } from '../../../core/checks.js'
import { systemClock } from '../../../core/clock.js'
import { InvalidArgumentError, StaleTokenError, StoreError } from '../../../core/errors.js'
import { checkOptions } from '../../../core/options.js'
import { systemRandom } from '../../../core/random.js'
import { sleep } from '../../../core/sleep.js'
import { checkGrant } from '../../../fence/fence.js'
import { TIMESTAMP_TOKEN_MIN } from '../../../fence/prune.js'
import type { Grant } from '../../../protocol/contract.js'
import type { FailureKind, RowValues } from './driver.js'
import { detectOrm } from './orms.js'

const COLUMNS = ['resource', 'admitted', 'asked', 'ok']

/** The forms in which engines and client libraries return a boolean. */
const BOOLEANS: Readonly<Record<string, boolean>> = { true: true, t: true, 1: true, false: false, f: false, 0: false }

const decoder = new TextDecoder('utf-8', { ignoreBOM: true })
const textOf = (cell: unknown): string => (cell instanceof Uint8Array ? decoder.decode(cell) : String(cell))

/**
 * Takes the rows that the fence's statement returned, and throws StaleTokenError if the grant was refused. If the rows
 * are not such a result, throws InvalidArgumentError with the message `expected`. `cellsOf` reads a row whose columns
 * the client has renamed.
 */
export function verifyAdmission(
  rows: readonly unknown[],
  expected: string,
  cellsOf: (row: object) => RowValues = Object.values,
): void {
  const row: unknown = Array.isArray(rows) && rows.length === 1 ? rows[0] : undefined
  if (typeof row !== 'object' || row === null) throw new InvalidArgumentError('rows', rows, expected)
  const [resource, admitted, asked, ok] = 'ok' in row ? COLUMNS.map((name) => Reflect.get(row, name)) : cellsOf(row)
  const isAdmitted = BOOLEANS[textOf(ok)]
  const hasResource = typeof resource === 'string' || resource instanceof Uint8Array
  if (!hasResource || typeof isAdmitted !== 'boolean') throw new InvalidArgumentError('rows', rows, expected)
  if (!isAdmitted) throw new StaleTokenError(textOf(resource), Number(textOf(asked)), Number(textOf(admitted)))
}

/** Checks the arguments of `predicate`, and returns the name of the column with the token. */
export function resolveFenceColumn(grant: Grant, options: { readonly column?: string } = {}): string {
  checkOptions(options, ['column'])
  checkGrant(grant)
  return options.column === undefined ? 'fence' : options.column
}

/**
 * Returns the reason why a fenced UPDATE changed no row. `seen` is the token in the row's fence column, or undefined if
 * the row does not exist. Throws StaleTokenError if `seen` is higher than the grant's token.
 */
export function diagnoseUnchangedRow(
  { key, token }: Grant,
  seen: number | bigint | string | null | undefined,
): 'no such row' | 'not matched' {
  if (seen === undefined) return 'no such row'
  if (seen !== null && Number(seen) > token) throw new StaleTokenError(key, token, Number(seen))
  return 'not matched'
}

/** Throws unless `db` is an ORM or has one of these methods. On Redis and MongoDB, `prune` takes no such argument. */
export function checkPruneDb(db: unknown, methods: readonly string[]): void {
  if (detectOrm(db) !== undefined || methods.some((method) => hasMethods(Object(db), method))) return
  const expected = "must be a client of the fence's database or a supported ORM, as in fence.prune(db, { olderThanMs })"
  throw new InvalidArgumentError('db', db, expected)
}

/** An SQL condition: the row's token is a timestamp before `cutoffUs`, which is an SQL expression. */
export const isOldTokenSql = (cutoffUs: string): string => `token >= ${TIMESTAMP_TOKEN_MIN} AND token < ${cutoffUs}`

export const pruneDeniedError = (table: string, cause: unknown): StoreError =>
  new StoreError(
    `cannot prune the fence, because a privilege is missing: grant SELECT, UPDATE and DELETE on ${table}`,
    {
      outcome: 'none',
      permanent: true,
      cause,
    },
  )

const CONFLICT_RETRIES = 10
const CONFLICT_BACKOFF = { minMs: 10, maxMs: 2_000 }

/**
 * Repeats a batch of `prune`, which can fail because a new holder has just changed one of its rows. That happens above
 * READ COMMITTED, and on a node of a cluster for as long as it has yet to apply the change.
 */
export async function retryOnConflict<T>(
  classify: (error: unknown) => FailureKind,
  batch: () => Promise<T>,
  attempt = 1,
): Promise<T> {
  try {
    return await batch()
  } catch (error) {
    if (attempt > CONFLICT_RETRIES || classify(error) !== 'conflict') throw error
    await sleep(systemClock, backoffMs(attempt, CONFLICT_BACKOFF, systemRandom.unit()))
    // If the conflict has aborted a transaction of the application, only the first error names the cause.
    return retryOnConflict(classify, batch, attempt + 1).catch(() => Promise.reject(error))
  }
}
