// Formats the text of the command line: durations, untrusted names, messages and tables.
import { escapeUnprintable } from '../core/log-text.js'
import { hidePasswords } from '../core/passwords.js'

/** Accompanies all advice to repeat a run. A repeat has a valid lease, so a fence admits its writes. */
export const REPEAT_CAUTION = 'the job must be safe to run twice'

// Durations

const UNIT_MS: Readonly<Record<string, number>> = { s: 1_000, m: 60_000, h: 3_600_000 }

/** Formats a duration as a user would type it on the command line, such as `90s` or `2h`. */
export function formatExactDuration(ms: number): string {
  for (const unit of ['h', 'm', 's']) {
    const factor = UNIT_MS[unit] ?? 1
    if (ms >= factor && ms % factor === 0) return `${ms / factor}${unit}`
  }
  return `${ms}ms`
}

export { describeDuration as roughDuration } from '../core/durations.js'

// Escaping and output

export { escapeUnprintable }

const ERASE_LINE = '\r\x1b[K'
const WRAP_OFF = '\x1b[?7l'
const WRAP_ON = '\x1b[?7h'

let isStatusShown = false

/** Shows a temporary status line in the terminal, in place of the previous status. An empty text removes the line. */
export function showStatus(text: string): void {
  const erase = isStatusShown ? ERASE_LINE : ''
  isStatusShown = text !== ''
  // Line wrapping is turned off for the text, because only one row can be erased.
  process.stderr.write(isStatusShown ? `${erase}${WRAP_OFF}holdfast: ${escapeUnprintable(text)}${WRAP_ON}` : erase)
}

/**
 * Prints one line on stderr, without passwords. The clauses are masked separately, so that a mask in one cannot reach
 * into a command in the next.
 */
export function log(...clauses: readonly string[]): void {
  showStatus('')
  process.stderr.write(`holdfast: ${escapeUnprintable(clauses.map(hidePasswords).join('; '))}\n`)
}

export const formatJson = (value: unknown): string => `${JSON.stringify(value, null, 2)}\n`

/** Backslashes are escaped too, so that different names never look the same. */
export const escapeName = (name: string): string => escapeUnprintable(name.replaceAll('\\', '\\\\'))

export function quote(input: string): string {
  const text = hidePasswords(input)
  return JSON.stringify(escapeUnprintable(text.length > 80 ? `${text.slice(0, 77)}...` : text))
}

// Tables

export const COLUMN_GAP = '  '

export const columnWidths = (heading: readonly string[], rows: readonly (readonly string[])[]): number[] =>
  heading.map((title, column) =>
    rows.reduce((widest, row) => Math.max(widest, countCodePoints(row[column] ?? '')), countCodePoints(title)),
  )

export function formatTable(
  heading: readonly string[],
  rows: readonly (readonly string[])[],
  rightAlignedHeadings: ReadonlySet<string> = new Set(),
): string {
  const widths = columnWidths(heading, rows)
  const formatRow = (cells: readonly string[]) =>
    cells
      .map((cell, column) => {
        const padding = ' '.repeat(Math.max(0, (widths[column] ?? 0) - countCodePoints(cell)))
        return rightAlignedHeadings.has(heading[column] ?? '') ? padding + cell : cell + padding
      })
      .join(COLUMN_GAP)
      .trimEnd()
  return [heading, ...rows].map((cells) => `${formatRow(cells)}\n`).join('')
}

const countCodePoints = (text: string) => [...text].length
