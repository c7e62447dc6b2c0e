// Compares the rows that holders and ordinary transactions have stored with the outcomes of their calls.
import { groupBy } from '../../../src/core/lists.js'

/**
 * A stored row. Each call has its own token, and writes the parts 1, 2 and 3. An ordinary transaction has a negative
 * number in place of a token.
 */
export interface Write {
  readonly resource: number
  readonly token: number
  readonly part: number
  /** The id of the transaction, on Postgres. */
  readonly xid?: string
}

/**
 * The tokens of the calls whose outcome is known. Any other call may be stored or not, because the response to its
 * commit may have been lost.
 */
export interface Outcomes {
  readonly resolved: number[]
  /** Calls whose function threw. */
  readonly thrown: number[]
}

/** The tokens of the calls that broke each rule. */
export interface Violations {
  /** Calls that wrote to a resource after a newer token did. */
  readonly stale: number[]
  /** Calls that are stored in part, twice, or by several transactions. */
  readonly torn: number[]
  /** Calls that resolved, but are not stored. */
  readonly lost: number[]
  readonly storedAfterThrow: number[]
}

export const NO_VIOLATIONS: Violations = { stale: [], torn: [], lost: [], storedAfterThrow: [] }

/** `writes` are in the order of their inserts. */
export function findViolations(writes: readonly Write[], { resolved, thrown }: Outcomes): Violations {
  const writesByToken = groupBy(writes, ({ token }) => token)
  return {
    stale: findStaleTokens(writes.filter(({ token }) => token > 0)),
    torn: [...writesByToken].filter(([, callWrites]) => !isWhole(callWrites)).map(([token]) => token),
    lost: resolved.filter((token) => !writesByToken.has(token)),
    storedAfterThrow: thrown.filter((token) => writesByToken.has(token)),
  }
}

/**
 * Finds the ordinary transactions that were committed by a holder after that holder had lost its own connection.
 * postgres.js 3 can tear transactions in other ways by itself. This one would be Holdfast's fault, because the holder
 * writes only after Holdfast's check.
 */
export function findTakenOverTransactions(writes: readonly Write[], disconnected: readonly number[]): number[] {
  const xids = new Set(writes.filter(({ token }) => disconnected.includes(token)).map(({ xid }) => xid))
  return [...new Set(writes.filter(({ token, xid }) => token < 0 && xids.has(xid)).map(({ token }) => token))]
}

function findStaleTokens(writes: readonly Write[]): number[] {
  const newestTokenByResource = new Map<number, number>()
  const stale = new Set<number>()
  for (const { resource, token } of writes) {
    if (token < (newestTokenByResource.get(resource) ?? 0)) stale.add(token)
    else newestTokenByResource.set(resource, token)
  }
  return [...stale]
}

const isWhole = (writes: readonly Write[]): boolean =>
  writes.map(({ part }) => part).join() === '1,2,3' && new Set(writes.map(({ xid }) => xid)).size === 1
