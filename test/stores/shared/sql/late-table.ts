// Reads the table of docs/guides/orms.md that says what happens to a statement after its transaction was rolled back.
// Callbacks that borrow a connection from Holdfast have further columns, which the guide does not print.
import { readFileSync } from 'node:fs'

export type LateWriteOutcome = 'commits' | 'rejects' | 'rolls back'

export interface Row {
  /** The outcome of a write in a branch that outlives its transaction. */
  readonly branch: string
  /** The outcome of a write that is queued behind a deadlock on MySQL. */
  readonly deadlock: string
  readonly advice: string
}

export const readGuide = (page: string): string =>
  readFileSync(new URL(`../../../../docs/guides/${page}`, import.meta.url), 'utf8')

/** The rows by the text of their first cell, without Markdown. */
export function readLateWriteTable(): Map<string, Row> {
  const [, section = ''] = readGuide('orms.md').split('## Writes after a rollback')
  const [, , ...lines] = /^\|.*(\n\|.*)+/m.exec(section)?.[0].split('\n') ?? []
  const rows = lines.map((line) => line.replaceAll(/[`*]/g, '').split(/ *\| */))
  return new Map(
    rows.map(([, name = '', branch = '', deadlock = '', advice = '']) => [name, { branch, deadlock, advice }]),
  )
}

export async function observeLateWrite(
  late: PromiseLike<unknown>,
  isStored: () => Promise<boolean>,
): Promise<LateWriteOutcome> {
  const [{ status }] = await Promise.allSettled([late])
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
  | 'a failure after an inner transaction'
  | 'a returned array of two writes'
  | 'a returned array with a failing statement'

/**
 * What the caller sees, and how many rows are stored. The caller of a late statement is the branch that sends it. A
 * column that does not apply has no cell.
 */
export type Cells = Partial<Record<CallbackScenario, `${'resolves' | 'rejects'}, stores ${number}${'' | ', warns'}`>>

const PG: Cells = {
  'a statement after the rollback': 'rejects, stores 0',
  'a statement after the commit': 'rejects, stores 0',
  'a late statement with a callback': 'rejects, stores 0',
  'a prepared statement after the rollback': 'rejects, stores 0',
  'a prepared statement after the commit': 'rejects, stores 0',
  'an inner commit between two writes': 'resolves, stores 2, warns',
  'a commit and a begin between two writes': 'resolves, stores 2',
  'a failure after an inner transaction': 'rejects, stores 1, warns',
  'a returned array of two writes': 'resolves, stores 2',
  'a returned array with a failing statement': 'rejects, stores 0',
}

/** The journal passes the client itself, which stays usable after a success. */
const PG_JOURNAL: Cells = {
  ...PG,
  'a statement after the commit': 'resolves, stores 1',
  'a prepared statement after the commit': 'resolves, stores 1',
}

const POSTGRES_JS: Cells = {
  'a statement after the rollback': 'rejects, stores 0',
  'a statement after the commit': 'rejects, stores 0',
  'a prepared statement after the rollback': 'rejects, stores 0',
  'a prepared statement after the commit': 'rejects, stores 0',
  'an inner commit between two writes': 'resolves, stores 2',
  'a failure after an inner transaction': 'rejects, stores 1',
  'a returned array of two writes': 'resolves, stores 2',
  'a returned array with a failing statement': 'rejects, stores 0',
}

/** The guard for version 3 takes a lowercase `commit` for that of the driver. */
const POSTGRES_JS_3: Cells = {
  ...POSTGRES_JS,
  'an inner commit between two writes': 'rejects, stores 1',
  'an uppercase COMMIT between two writes': 'resolves, stores 2',
}

/** The further columns. docs/reference/fences.md explains each cell that stores a write without the fence. */
export const CALLBACK_OUTCOMES: Readonly<Record<string, Cells>> = {
  'fence.transaction on pg': PG,
  'fence.transaction on postgres.js 3': POSTGRES_JS_3,
  'fence.transaction on postgres.js 4': POSTGRES_JS,
  "the journal's save on pg": PG_JOURNAL,
  "the journal's save on postgres.js 3": POSTGRES_JS_3,
  "the journal's save on postgres.js 4": POSTGRES_JS,
  "the journal's delete on pg": PG_JOURNAL,
  "the journal's delete on postgres.js 3": POSTGRES_JS_3,
  "the journal's delete on postgres.js 4": POSTGRES_JS,
  'fence.transaction on mysql2': {
    'a statement after the rollback': 'rejects, stores 0',
    'a statement after the commit': 'rejects, stores 0',
    'a late statement with a callback': 'resolves, stores 1', // only `tx.connection` takes callbacks
    'a prepared statement after the rollback': 'rejects, stores 0',
    'a prepared statement after the commit': 'resolves, stores 1',
    'an inner commit between two writes': 'rejects, stores 1',
    'a commit and a begin between two writes': 'rejects, stores 1',
    'a failure after an inner transaction': 'rejects, stores 1',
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
