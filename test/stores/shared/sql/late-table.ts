// Reads the table of docs/guides/orms.md that says what happens to a statement after its transaction was rolled back.
import { readFileSync } from 'node:fs'

export type Outcome = 'commits' | 'rejects' | 'rolls back'

export interface Row {
  /** The outcome of a write in a branch that outlives its transaction. */
  readonly branch: string
  /** The outcome of a write that is queued behind a deadlock on MySQL. */
  readonly deadlock: string
  readonly advice: string
}

export const GUIDE: string = readFileSync(new URL('../../../../docs/guides/orms.md', import.meta.url), 'utf8')

/** The rows by the text of their first cell, without Markdown. */
export function lateTable(): Map<string, Row> {
  const [, section = ''] = GUIDE.split('## Writes after a rollback')
  const [, , ...lines] = /^\|.*(\n\|.*)+/m.exec(section)?.[0].split('\n') ?? []
  const rows = lines.map((line) => line.replaceAll(/[`*]/g, '').split(/ *\| */))
  return new Map(
    rows.map(([, name = '', branch = '', deadlock = '', advice = '']) => [name, { branch, deadlock, advice }]),
  )
}

export async function outcomeOf(late: PromiseLike<unknown>, isStored: () => Promise<boolean>): Promise<Outcome> {
  const [{ status }] = await Promise.allSettled([late])
  if (await isStored()) return 'commits'
  return status === 'rejected' ? 'rejects' : 'rolls back'
}
