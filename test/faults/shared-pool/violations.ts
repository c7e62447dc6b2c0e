// Compares the rows that holders and ordinary transactions have stored with the outcomes of their calls.
import { groupBy } from '../../../src/core/lists.js'

/** Each call has its own token, and writes the parts 1, 2 and 3. An ordinary transaction has a negative number. */
export interface Write {
  readonly resource: number
  readonly token: number
  readonly part: number
  /** The id of the transaction, on Postgres. */
  readonly xid?: string
}

/** Tokens of calls. Any other call may be stored or not, because its commit can have lost the response. */
export interface Outcomes {
  readonly resolved: number[]
  /** The call's function has thrown. */
  readonly thrown: number[]
}

/** Tokens of calls. */
export interface Violations {
  /** Has written after a newer token of its resource. */
  readonly late: number[]
  /** Is stored in part, twice, or by several transactions. */
  readonly torn: number[]
  /** Has resolved, but is not stored. */
  readonly lost: number[]
  readonly storedAfterThrow: number[]
}

export const NO_VIOLATIONS: Violations = { late: [], torn: [], lost: [], storedAfterThrow: [] }

/** `writes` are in the order of their inserts. */
export function findViolations(writes: readonly Write[], { resolved, thrown }: Outcomes): Violations {
  const stored = groupBy(writes, ({ token }) => token)
  return {
    late: lateTokens(writes.filter(({ token }) => token > 0)),
    torn: [...stored].filter(([, own]) => !isWhole(own)).map(([token]) => token),
    lost: resolved.filter((token) => !stored.has(token)),
    storedAfterThrow: thrown.filter((token) => stored.has(token)),
  }
}

/**
 * Finds the ordinary transactions that were committed by a holder after that holder had lost its own connection.
 * Unlike other tears, postgres.js 3 cannot cause this by itself, because the holder writes only after Holdfast's check.
 */
export function findTakenOverTransactions(writes: readonly Write[], disconnected: readonly number[]): number[] {
  const xids = new Set(writes.filter(({ token }) => disconnected.includes(token)).map(({ xid }) => xid))
  return [...new Set(writes.filter(({ token, xid }) => token < 0 && xids.has(xid)).map(({ token }) => token))]
}

function lateTokens(writes: readonly Write[]): number[] {
  const newest = new Map<number, number>()
  const late = new Set<number>()
  for (const { resource, token } of writes) {
    if (token < (newest.get(resource) ?? 0)) late.add(token)
    else newest.set(resource, token)
  }
  return [...late]
}

const isWhole = (writes: readonly Write[]): boolean =>
  writes.map(({ part }) => part).join() === '1,2,3' && new Set(writes.map(({ xid }) => xid)).size === 1
