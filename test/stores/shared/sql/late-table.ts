// The expected outcomes of a late write: a statement that runs after its transaction was rolled back. The libraries that
// still commit one are read from the table in docs/guides/orms.md. Callbacks that borrow a connection from Holdfast have
// additional scenarios, which the guide does not show, so their outcomes are listed here.
import { readFileSync } from 'node:fs'

export type LateWriteOutcome = 'commits' | 'rejects' | 'rolls back'

export const readGuide = (page: string): string =>
  readFileSync(new URL(`../../../../docs/guides/${page}`, import.meta.url), 'utf8')

/** Returns the first cell of each row of the table, without its Markdown. */
export function readUnguardedCases(): string[] {
  const [, section = ''] = readGuide('orms.md').split('## Writes after a rollback')
  // Skip the header and the separator below it.
  const [, , ...lines] = /^\|.*(\n\|.*)+/m.exec(section)?.[0].split('\n') ?? []
  return lines.map((line) => line.replaceAll(/[`*]/g, '').split(/ *\| */)[1] ?? '')
}

/** Waits for a late write. "rolls back" means that it resolved, but stored nothing. */
export async function observeLateWrite(
  lateWrite: PromiseLike<unknown>,
  isStored: () => Promise<boolean>,
): Promise<LateWriteOutcome> {
  const [{ status }] = await Promise.allSettled([lateWrite])
  if (await isStored()) return 'commits'
  return status === 'rejected' ? 'rejects' : 'rolls back'
}

export type CallbackScenario =
  | 'a statement after the rollback'
  | 'a statement after the commit'
  | 'a late statement with a callback'
  | 'a prepared statement after the rollback'
  | 'a prepared statement after the commit'
  | 'an inner commit between two writes'
  | 'an uppercase COMMIT between two writes'
  | 'a commit and a begin between two writes'
  | 'a commit between two writes in one string'
  | 'a failure after an inner transaction'
  | 'a caught error of an inner rollback'
  | 'a returned array of two writes'
  | 'a returned array with a failing statement'

/**
 * What the caller sees, and how many rows are stored. The caller of a late statement is the branch that sends it. A
 * scenario that does not apply to a driver is left out.
 */
export type CallbackOutcomes = Partial<Record<CallbackScenario, `${'resolves' | 'rejects'}, stores ${number}`>>

/** Neither `fence.transaction` nor the journal lets its function end the transaction. */
const REFUSED_BOUNDARIES: CallbackOutcomes = {
  'an inner commit between two writes': 'rejects, stores 0',
  'an uppercase COMMIT between two writes': 'rejects, stores 0',
  'a commit and a begin between two writes': 'rejects, stores 0',
  'a commit between two writes in one string': 'rejects, stores 0',
  'a failure after an inner transaction': 'rejects, stores 0',
  'a caught error of an inner rollback': 'rejects, stores 0',
}

const PG: CallbackOutcomes = {
  'a statement after the rollback': 'rejects, stores 0',
  'a statement after the commit': 'rejects, stores 0',
  'a late statement with a callback': 'rejects, stores 0',
  'a prepared statement after the rollback': 'rejects, stores 0',
  'a prepared statement after the commit': 'rejects, stores 0',
  ...REFUSED_BOUNDARIES,
  'a returned array of two writes': 'resolves, stores 2',
  'a returned array with a failing statement': 'rejects, stores 0',
}

/** The journal passes the client itself, which stays usable after a success. */
const PG_JOURNAL: CallbackOutcomes = {
  ...PG,
  'a statement after the commit': 'resolves, stores 1',
  'a prepared statement after the commit': 'resolves, stores 1',
}

const POSTGRES_JS: CallbackOutcomes = {
  'a statement after the rollback': 'rejects, stores 0',
  'a statement after the commit': 'rejects, stores 0',
  'a prepared statement after the rollback': 'rejects, stores 0',
  'a prepared statement after the commit': 'rejects, stores 0',
  ...REFUSED_BOUNDARIES,
  'a returned array of two writes': 'resolves, stores 2',
  'a returned array with a failing statement': 'rejects, stores 0',
}

/** The outcomes for each callback. docs/reference/fences.md explains each one that stores a write without the fence. */
export const CALLBACK_OUTCOMES: Readonly<Record<string, CallbackOutcomes>> = {
  'fence.transaction on pg': PG,
  'fence.transaction on postgres.js 3': POSTGRES_JS,
  'fence.transaction on postgres.js 4': POSTGRES_JS,
  "the journal's save on pg": PG_JOURNAL,
  "the journal's save on postgres.js": POSTGRES_JS,
  "the journal's delete on pg": PG_JOURNAL,
  "the journal's delete on postgres.js": POSTGRES_JS,
  'fence.transaction on mysql2': {
    'a statement after the rollback': 'rejects, stores 0',
    'a statement after the commit': 'rejects, stores 0',
    'a late statement with a callback': 'resolves, stores 1', // only `tx.connection` takes callbacks
    'a prepared statement after the rollback': 'rejects, stores 0',
    'a prepared statement after the commit': 'resolves, stores 1',
    ...REFUSED_BOUNDARIES,
    'a returned array of two writes': 'resolves, stores 2',
    'a returned array with a failing statement': 'resolves, stores 1',
  },
  // The function is synchronous, and gets the application's own database.
  'fence.transaction on SQLite': {
    'a statement after the rollback': 'resolves, stores 1',
    'a statement after the commit': 'resolves, stores 1',
    'a prepared statement after the rollback': 'resolves, stores 1',
    'a prepared statement after the commit': 'resolves, stores 1',
    'an inner commit between two writes': 'rejects, stores 2',
    'a commit and a begin between two writes': 'resolves, stores 2',
    'a failure after an inner transaction': 'rejects, stores 0', // SQLite rejects the inner BEGIN
    'a returned array of two writes': 'resolves, stores 2',
    'a returned array with a failing statement': 'rejects, stores 0',
  },
}
